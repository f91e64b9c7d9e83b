//! The entries of `images` in `[backend.kubernetes]`.

use serde_json::{Value, json};
use toml::de::DeValue;

use super::{Definitions, Input, Read, tables};
use crate::diag::Problem;

tables! {
    /// An image that is used instead of a binary on the host.
    ReplacementTable "an entry of `images`" {
        /// The container image.
        image: String = required,
        /// Name or path of the binary inside the image. Default: as for the `image` of a version.
        program: String,
    }
}

/// An entry of `images`: the name of an image, or a table with settings.
pub(crate) struct Replacement(pub(crate) ReplacementTable);

impl Read for Replacement {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return ReplacementTable::read(from, out).map(Self);
        }
        Some(Self(ReplacementTable {
            image: Some(from.read(out)?),
            ..ReplacementTable::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [String::schema(definitions), ReplacementTable::schema(definitions)] })
    }
}
