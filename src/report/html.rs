//! Renders the HTML pages. All of them have one layout, which holds the style sheet and forbids external resources.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use minijinja::value::Serde;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// Renders a page whose body is `template` with the escaped `values`. The page's content security policy allows only
/// its `script`, so that even injected markup could not run another.
pub(crate) fn render(title: &str, template: &str, values: &Value, script: Option<&str>) -> String {
    let page = json!({
        "title": title,
        "style": include_str!("html/style.css"),
        "body": render_template(template, values),
        "script": script,
        "script_hash": script.map(|script| format!("sha256-{}", BASE64_STANDARD.encode(Sha256::digest(script)))),
    });
    render_template(include_str!("html/layout.html"), &page)
}

fn render_template(template: &str, values: &Value) -> String {
    // The name of the template turns HTML escaping on.
    let text = minijinja::Environment::new().render_named_str("page.html", template, Serde(values));
    text.expect("the tests render every template")
}
