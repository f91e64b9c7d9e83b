//! Checks that the file in `genesis.from` is a genesis. A chain takes only the fields that it knows from that file, so
//! any other JSON object would start a default network.

use serde_json::Value;
use trialnet_model::list;

/// The path of the genesis in the response of CometBFT's `/genesis`.
pub(super) const IN_RESPONSE: &str = "result.genesis";

/// The top-level fields of a kind of genesis.
pub struct Format {
    /// The name for messages, such as `CometBFT`.
    pub name: &'static str,
    /// The fields that trialnet takes from the file.
    pub used: &'static [&'static str],
    /// The other fields, in any letter case.
    pub ignored: &'static [&'static str],
    /// The nested fields for which a default would silently apply, by the name of their table.
    pub nested: &'static [(&'static str, &'static [&'static str])],
}

impl Format {
    /// Checks that at least half of the fields of `file` are those of this format, and that none is misspelled. A fork
    /// of the chain may have added fields of its own.
    pub fn check(&self, file: &Value) -> Result<(), String> {
        let fields = fields_of(file);
        let mut unknown = fields.clone();
        unknown.retain(|field| !self.used.contains(field));
        unknown.retain(|field| !self.ignored.iter().any(|known| known.eq_ignore_ascii_case(field)));
        if fields.is_empty() || 2 * unknown.len() > fields.len() {
            return Err(not_a_genesis(&format!("a {} genesis", self.name), &fields, self.used));
        }
        self.check_spelling(file, self.used, "")
    }

    /// Checks that no field of `table`, or of its nested tables, is a misspelling of a `known` one that it lacks.
    /// `path` is the dotted path of `table`, with a final dot.
    fn check_spelling(&self, table: &Value, known: &[&str], path: &str) -> Result<(), String> {
        for field in fields_of(table) {
            if !known.contains(&field) {
                let mut absent = known.iter().filter(|known| table.get(known).is_none());
                if let Some(intended) = absent.find(|known| is_misspelling(field, known)) {
                    return Err(format!(
                        "it has the unknown field `{path}{field}`; did you mean `{intended}`?"
                    ));
                }
            } else if let Some((_, inner)) = self.nested.iter().find(|(name, _)| *name == field) {
                self.check_spelling(&table[field], inner, &format!("{path}{field}."))?;
            }
        }
        Ok(())
    }
}

/// Checks that `file` can replace `original`, the genesis of a chain definition: one of the two must have at least
/// half of the other's fields.
pub(crate) fn check_replacement(file: &Value, original: &Value) -> Result<(), String> {
    let fields = fields_of(file);
    let expected = fields_of(original);
    let shared = fields.iter().filter(|field| original.get(field).is_some()).count();
    if !expected.is_empty() && (shared == 0 || 2 * shared < fields.len().min(expected.len())) {
        return Err(not_a_genesis("a genesis of this chain", &fields, &expected));
    }
    Ok(())
}

/// Returns the genesis in `document` if that is a JSON-RPC response, and otherwise the document itself.
///
/// # Errors
/// If it is a response without a genesis.
pub(super) fn unwrap_response(mut document: Value) -> Result<Value, String> {
    if let Some(genesis) = document
        .pointer_mut("/result/genesis")
        .filter(|genesis| genesis.is_object())
    {
        return Ok(genesis.take());
    }
    if document.get("jsonrpc").is_none() {
        return Ok(document);
    }
    match document.get("error") {
        Some(error) => Err(format!("it is a node's error response: {:.200}", error.to_string())),
        None => Err(format!("it is a JSON-RPC response without `{IN_RESPONSE}`")),
    }
}

/// Returns the one of the `known` fields that `field` is a misspelling of.
pub(super) fn find_intended<'a>(field: &str, known: &'a Value) -> Option<&'a str> {
    fields_of(known).into_iter().find(|known| is_misspelling(field, known))
}

fn is_misspelling(field: &str, known: &str) -> bool {
    field.len().abs_diff(known.len()) <= 3 && strsim::osa_distance(&simplify(field), &simplify(known)) <= 1
}

fn simplify(field: &str) -> String {
    field.to_lowercase().replace(['_', '-'], "")
}

fn fields_of(document: &Value) -> Vec<&str> {
    let table = document.as_object().into_iter().flatten();
    table.map(|(field, _)| field.as_str()).collect()
}

fn not_a_genesis(kind: &str, fields: &[&str], expected: &[&str]) -> String {
    let found = match fields {
        [] => "no fields".to_owned(),
        _ => format!("the fields {:.200}", list(fields, 6)),
    };
    format!(
        "it is not {kind}: it has {found}, instead of fields such as {}",
        list(expected, 7)
    )
}
