//! The hidden subcommand `post-render`, through which Helm passes the objects of a chart before it installs them.

use std::io::{self, Write as _};
use std::process::ExitCode;

use serde_json::Value;
use trialnet_model::error::BoxError;
use trialnet_model::kubernetes::yaml;

use super::cluster_scoped::{Names, Owner};
use crate::objects::Manifest;

/// The name of the subcommand.
pub(super) const SUBCOMMAND: &str = "post-render";

/// Copies YAML documents from stdin to stdout, and confines their cluster-scoped objects to the run of `owner`.
pub fn post_render(owner: &Owner) -> ExitCode {
    match confine_stdin(owner) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            drop(writeln!(io::stderr(), "{error}"));
            ExitCode::FAILURE
        }
    }
}

fn confine_stdin(owner: &Owner) -> Result<(), BoxError> {
    let confined = confine_documents(owner, &io::read_to_string(io::stdin())?)?;
    io::stdout().write_all(confined.as_bytes())?;
    Ok(io::stdout().flush()?)
}

/// Confines the objects in `text`. A document that needs no change keeps its text.
fn confine_documents(owner: &Owner, text: &str) -> Result<String, BoxError> {
    let mut documents: Vec<(String, Vec<Value>)> = Vec::new();
    for document in split_documents(text) {
        let objects = yaml::parse_objects(&document)?;
        documents.push((document, objects));
    }
    let names = Names::of(documents.iter().flat_map(|(_, objects)| objects));
    let mut output = String::new();
    for (document, objects) in documents {
        let mut confined = objects.clone();
        for object in &mut confined {
            owner.confine(object, &names);
        }
        if confined == objects {
            output.push_str(&document);
            continue;
        }
        for object in confined {
            output.push_str(&Manifest::to_yaml(&object)?);
        }
    }
    Ok(output)
}

/// Splits a YAML stream before each line that starts a document.
pub(super) fn split_documents(text: &str) -> Vec<String> {
    let mut documents: Vec<String> = Vec::new();
    for line in text.split_inclusive('\n') {
        let starts_document = line.split_whitespace().next() == Some("---") && line.starts_with('-');
        match documents.last_mut() {
            Some(document) if !starts_document => document.push_str(line),
            _ => documents.push(line.to_owned()),
        }
    }
    documents
}

#[cfg(test)]
mod tests {
    use super::super::cluster_scoped::tests::owner;
    use super::*;

    #[test]
    fn only_the_documents_that_change_are_written_again() {
        let binding = "kind: RoleBinding\nroleRef: { kind: ClusterRole, name: read }\nmetadata: { name: 'no' }\n";
        let kept = "--- # kept\nkind: ConfigMap\ndata:\n  text: |\n    ---\n    a\n";
        let role = "---\n{ apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: { name: read } }";
        let output = confine_documents(&owner(), &[binding, kept, role].concat()).unwrap();
        assert!(output.contains(kept), "{output}");
        let objects = yaml::parse_objects(&output).unwrap();
        assert_eq!(objects.len(), 3);
        assert_eq!(objects[0]["roleRef"]["name"], "ns-read");
        assert_eq!(objects[0]["metadata"]["name"], "no");
        assert_eq!(objects[2]["metadata"]["name"], "ns-read");
    }
}
