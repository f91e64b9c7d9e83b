//! The values that a scenario writes as strings. Each module is for `#[serde(with)]`.

/// A duration with its unit, such as `"500ms"`.
pub(super) mod duration {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use trialnet_model::Ms;
    use trialnet_model::duration::format_exact;

    use crate::raw::parse_duration;

    pub(crate) fn serialize<S: Serializer>(time: &Ms, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format_exact(*time))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ms, D::Error> {
        parse_duration(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// A [`duration`] whose key may be absent. The field also needs `#[serde(default)]`.
pub(super) mod optional_duration {
    use serde::{Deserializer, Serializer};
    use trialnet_model::Ms;

    pub(crate) fn serialize<S: Serializer>(time: &Option<Ms>, serializer: S) -> Result<S::Ok, S::Error> {
        match time {
            Some(time) => super::duration::serialize(time, serializer),
            None => serializer.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Ms>, D::Error> {
        super::duration::deserialize(deserializer).map(Some)
    }
}

/// A number of further blocks, such as `"+20"`.
pub(super) mod relative_height {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(blocks: &u32, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("+{blocks}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
        let text = String::deserialize(deserializer)?;
        let Some(blocks) = text.strip_prefix('+') else {
            return Err(D::Error::custom("a relative height starts with `+`"));
        };
        blocks.parse().map_err(D::Error::custom)
    }
}
