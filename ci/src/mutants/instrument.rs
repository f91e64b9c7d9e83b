//! Adds mutants to a source file, each behind a switch: `a < b` becomes
//! `(if !crate::is_mutant(7) { a < b } else { a <= b })`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{Expr, ReturnType, Type};

use super::Result;
use super::list::Mutant;

/// The code that is appended to the root of each mutated crate. Without an active mutant, it prints those that the
/// test reaches.
pub(super) const SWITCH: &str = r#"
#[inline(never)]
fn is_mutant(id: usize) -> bool {
    use std::sync::atomic::{AtomicBool, Ordering};
    static ACTIVE: std::sync::LazyLock<Option<usize>> =
        std::sync::LazyLock::new(|| std::env::var("ACTIVE_MUTANT").ok()?.parse().ok());
    static REACHED: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; 1 << 16];
    if ACTIVE.is_none() && !REACHED[id].swap(true, Ordering::Relaxed) {
        eprintln!("reached mutant {id}");
    }
    *ACTIVE == Some(id)
}
"#;

/// A source file with its mutants.
#[derive(Default)]
pub(super) struct Instrumented {
    pub(super) text: String,
    /// The byte ranges of `text` that were added, each with the ID of its mutant.
    insertions: Vec<(Range<usize>, usize)>,
}

impl Instrumented {
    /// Returns the ID of the mutant whose code is at this byte offset; `None` for the original code.
    pub(super) fn mutant_at(&self, offset: usize) -> Option<usize> {
        self.insertions
            .iter()
            .find(|(range, _)| range.contains(&offset))
            .map(|(_, id)| *id)
    }
}

/// The text that a mutant adds before and after a byte range of the original code.
struct Wrapper {
    id: usize,
    range: Range<usize>,
    before: String,
    after: String,
}

/// The byte ranges of the code that a switch can enclose.
#[derive(Default)]
struct Sites {
    /// Each expression other than an operation inside another one, because a new operator may change the precedence.
    expressions: Vec<Range<usize>>,
    /// Each function's signature, and whether it returns `impl Iterator`.
    signatures: Vec<(Range<usize>, bool)>,
    /// The keyword `const` of each `const fn`, which could not call the switch.
    const_keywords: Vec<Range<usize>>,
}

impl Sites {
    fn visit_operands(&mut self, expression: &Expr) {
        match expression {
            Expr::Binary(binary) => {
                self.visit_operands(&binary.left);
                self.visit_operands(&binary.right);
            }
            _ => self.visit_expr(expression),
        }
    }

    /// Returns `None` for a mutant in a constant. It is then reported as unreached.
    fn wrap(&self, source: &str, mutant: &Mutant) -> Option<Wrapper> {
        let Mutant { id, replacement, .. } = mutant;
        let span = mutant.span.byte_range(source);
        let is_active = format!("crate::is_mutant({id})");
        let wrapper = |range, before, after| {
            Some(Wrapper {
                id: *id,
                range,
                before,
                after,
            })
        };
        if mutant.genre == "FnValue" {
            let (_, returns_iterator) = self.signatures.iter().rfind(|(range, _)| range.end <= span.start)?;
            if !returns_iterator {
                return wrapper(
                    span,
                    format!("if {is_active} {{ return {replacement}; }} "),
                    String::new(),
                );
            }
            // The two iterators have different types.
            let before = format!("{{ let original = if {is_active} {{ None }} else {{ Some({{ ");
            let mutated = format!("{is_active}.then(|| {replacement}).into_iter().flatten()");
            return wrapper(
                span,
                before,
                format!(" }}) }}; original.into_iter().flatten().chain({mutated}) }}"),
            );
        }
        let enclosing = self
            .expressions
            .iter()
            .filter(|range| range.start <= span.start && span.end <= range.end);
        let range = enclosing.min_by_key(|range| range.len())?.clone();
        let mutated = [
            &source[range.start..span.start],
            replacement,
            &source[span.end..range.end],
        ]
        .concat();
        // These may be statements, which need a semicolon once they are in parentheses.
        let is_block = ["match ", "if ", "while "]
            .iter()
            .any(|keyword| source[range.clone()].starts_with(keyword));
        let (open, close) = if is_block { ("", "") } else { ("(", ")") };
        wrapper(
            range,
            format!("{open}if !{is_active} {{ "),
            format!(" }} else {{ {mutated} }}{close}"),
        )
    }
}

impl Visit<'_> for Sites {
    fn visit_expr(&mut self, expression: &Expr) {
        if binds_variables(expression) {
            return visit::visit_expr(self, expression);
        }
        self.expressions.push(expression.span().byte_range());
        match expression {
            Expr::Binary(_) => self.visit_operands(expression),
            _ => visit::visit_expr(self, expression),
        }
    }

    fn visit_signature(&mut self, signature: &syn::Signature) {
        let is_opaque = matches!(&signature.output, ReturnType::Type(_, kind) if matches!(**kind, Type::ImplTrait(_)));
        self.signatures.push((signature.span().byte_range(), is_opaque));
        self.const_keywords
            .extend(signature.constness.map(|keyword| keyword.span.byte_range()));
    }

    fn visit_item_const(&mut self, _: &syn::ItemConst) {}

    fn visit_impl_item_const(&mut self, _: &syn::ImplItemConst) {}
}

/// Whether `expression` is a condition with `let`.
fn binds_variables(expression: &Expr) -> bool {
    match expression {
        Expr::Let(_) => true,
        Expr::Binary(binary) => binds_variables(&binary.left) || binds_variables(&binary.right),
        _ => false,
    }
}

/// Adds `mutants` to `source`, the text of their file.
pub(super) fn instrument(source: &str, mutants: &[&Mutant]) -> Result<Instrumented> {
    let mut sites = Sites::default();
    sites.visit_file(&syn::parse_file(source)?);
    let mut wrappers: Vec<_> = mutants.iter().filter_map(|mutant| sites.wrap(source, mutant)).collect();
    // Outer wrappers come first. A function's body encloses an expression with the same range.
    wrappers.sort_by_key(|wrapper| (Reverse(wrapper.range.len()), !wrapper.after.is_empty()));
    let mut insertions: BTreeMap<usize, Vec<(usize, String)>> = BTreeMap::new();
    for Wrapper {
        id,
        range,
        before,
        after,
    } in wrappers
    {
        insertions.entry(range.start).or_default().push((id, before));
        insertions.entry(range.end).or_default().insert(0, (id, after));
    }

    let mut source = source.to_owned();
    for keyword in sites.const_keywords {
        source.replace_range(keyword.clone(), &" ".repeat(keyword.len()));
    }
    let mut result = Instrumented::default();
    let mut copied = 0;
    for (offset, texts) in insertions {
        result.text += &source[copied..offset];
        copied = offset;
        for (id, text) in texts {
            let start = result.text.len();
            result.text += &text;
            result.insertions.push((start..result.text.len(), id));
        }
    }
    result.text += &source[copied..];
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::list::{Position, Span};

    #[test]
    fn switches_nest_and_enclose_whole_operations() {
        let source = "fn f() { !a && b < c }";
        let mutant = |id, genre: &str, text: &str, replacement: &str| {
            let position = |length| Position {
                line: 1,
                column: source.find(text).unwrap() + length + 1,
            };
            Mutant {
                id,
                genre: genre.to_owned(),
                span: Span {
                    start: position(0),
                    end: position(text.len()),
                },
                replacement: replacement.to_owned(),
                ..Mutant::default()
            }
        };
        let mutants = [
            &mutant(0, "UnaryOperator", "!", ""),
            &mutant(1, "BinaryOperator", "<", ">"),
            &mutant(2, "FnValue", "!a && b < c", "true"),
        ];
        let result = instrument(source, &mutants).unwrap();
        assert_eq!(
            result.text.replace("crate::is_mutant", "m"),
            "fn f() { if m(2) { return true; } \
             (if !m(1) { (if !m(0) { !a } else { a }) && b < c } else { !a && b > c }) }"
        );
        assert_eq!(result.mutant_at(result.text.find('>').unwrap()), Some(1));
        assert_eq!(result.mutant_at(result.text.find('<').unwrap()), None);
    }
}
