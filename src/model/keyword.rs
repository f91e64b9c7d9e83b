//! Enums that a scenario writes as one of several strings.

/// Defines enums whose variants are written `Variant = "keyword"`. The keyword selects the variant in a scenario and
/// represents it in JSON. A variant's doc comment also becomes its description in the schema and the reference.
#[macro_export]
macro_rules! keywords {
    (@doc doc = $doc:literal) => { $doc };
    (@doc default) => { "" };
    ($($(#[$meta:meta])* $visibility:vis enum $name:ident {
        $($(#[$($attribute:tt)*])* $variant:ident = $keyword:literal,)*
    })*) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ::serde::Serialize, ::serde::Deserialize)]
        $(#[$meta])*
        $visibility enum $name {
            $($(#[$($attribute)*])* #[serde(rename = $keyword)] $variant,)*
        }

        impl $name {
            /// Each variant with its description.
            $visibility const VARIANTS: &[(Self, &str)] =
                &[$((Self::$variant, concat!($($crate::keywords!(@doc $($attribute)*)),*))),*];

            /// Returns the keyword that selects this variant.
            #[must_use]
            $visibility const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $keyword,)*
                }
            }
        }
    )*};
}

#[cfg(test)]
mod tests {
    use crate::Persistence;

    #[test]
    fn a_keyword_is_the_json_form_of_its_variant_and_has_a_description() {
        for (variant, description) in Persistence::VARIANTS {
            assert_eq!(serde_json::json!(variant), variant.as_str());
            assert!(description.starts_with(" Data ") && description.ends_with('.'));
        }
    }
}
