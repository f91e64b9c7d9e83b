//! Finds what a template reads, in its syntax tree.
//!
//! MiniJinja's `undeclared_variables` is not enough: it misses the value of a slice, the arguments of a filter block
//! and `{% set a = a %}`, and it follows neither `a['b']` nor an alias.

use std::collections::{BTreeMap, BTreeSet};

use minijinja::machinery::ast::{Call, CallArg, Expr, Filter, Macro, Stmt};
use minijinja::machinery::parse;
use minijinja::syntax::SyntaxConfig;

use crate::limits;

/// The filters whose result does not reveal a private key among their inputs.
const ONE_WAY_FILTERS: [&str; 3] = ["cosmos_address", "public_key", "sign"];
/// The fields of the result of `self_signed` that do not either.
const CERTIFICATE_FIELDS: [&str; 2] = ["certificate", "der"];
/// The filters that take the name of a field as an argument.
const FIELD_FILTERS: [&str; 7] = ["attr", "groupby", "map", "rejectattr", "selectattr", "sort", "unique"];
/// The most values for which an alias can stand, and the most fields in a path. Both bound the work.
const MAX_PATHS: usize = 16;

/// A variable and the fields below it, such as `steps`, `pay` and `height`.
pub(crate) type Path = Vec<String>;

/// What a template reads. Both branches of a condition count.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The values that the template uses as a whole.
    pub(crate) paths: BTreeSet<Path>,
    /// Those of `paths` that it uses other than in a condition, or for a public key, a certificate or a signature.
    pub(crate) revealed: BTreeSet<Path>,
    /// The names of the fields that it selects from any value.
    pub(crate) fields: BTreeSet<String>,
}

impl Reads {
    /// Analyzes a template; `None` if it is invalid.
    pub(crate) fn of(template: &str) -> Option<Self> {
        limits::guard(template).ok()?;
        let tree = parse(template, "", SyntaxConfig::default()).ok()?;
        let mut walker = Walker::default();
        walker.visit(&tree);
        Some(walker.reads)
    }
}

#[derive(Default)]
struct Walker<'a> {
    reads: Reads,
    /// The template's own variables, each with the paths for which it can be an alias.
    locals: BTreeMap<&'a str, Vec<Path>>,
    /// Whether the current expression is a condition, or an input of a one-way filter.
    is_hidden: bool,
}

impl<'a> Walker<'a> {
    fn visit(&mut self, statement: &Stmt<'a>) {
        match statement {
            Stmt::Template(template) => self.visit_all(&template.children),
            Stmt::EmitExpr(emit) => self.read(&emit.expr),
            Stmt::EmitRaw(_) => {}
            Stmt::ForLoop(each) => {
                self.read(&each.iter);
                let outer = self.locals.clone();
                self.locals.insert("loop", Vec::new());
                self.declare(&each.target);
                self.read_all(&each.filter_expr);
                self.visit_all(&each.body);
                self.locals = outer;
                self.visit_branches(&each.else_body, &[]);
            }
            Stmt::IfCond(condition) => {
                self.read_condition(&condition.expr);
                self.visit_branches(&condition.true_body, &condition.false_body);
            }
            Stmt::WithBlock(with) => {
                let outer = self.locals.clone();
                for (target, value) in &with.assignments {
                    self.assign(target, value);
                }
                self.visit_all(&with.body);
                self.locals = outer;
            }
            Stmt::Set(set) => self.assign(&set.target, &set.expr),
            Stmt::SetBlock(set) => {
                self.visit_all(&set.body);
                self.read_all(&set.filter);
                self.declare(&set.target);
            }
            Stmt::AutoEscape(block) => {
                self.read(&block.enabled);
                self.visit_all(&block.body);
            }
            Stmt::FilterBlock(block) => {
                self.visit_all(&block.body);
                self.read(&block.filter);
            }
            Stmt::Macro(definition) => {
                self.locals.insert(definition.name, Vec::new());
                self.visit_macro(definition);
            }
            Stmt::CallBlock(block) => {
                self.read_call(&block.call);
                self.visit_macro(&block.macro_decl);
            }
            Stmt::Do(action) => self.read_call(&action.call),
        }
    }

    fn visit_all(&mut self, statements: &[Stmt<'a>]) {
        for statement in statements {
            self.visit(statement);
        }
    }

    /// Visits two alternatives. Afterwards a variable can have its value from either.
    fn visit_branches(&mut self, one: &[Stmt<'a>], other: &[Stmt<'a>]) {
        let before = self.locals.clone();
        self.visit_all(one);
        let after_one = std::mem::replace(&mut self.locals, before);
        self.visit_all(other);
        let names: BTreeSet<&str> = after_one.keys().chain(self.locals.keys()).copied().collect();
        for name in names {
            let mut paths = resolve_name(&after_one, name);
            paths.extend(resolve_name(&self.locals, name));
            paths.sort();
            paths.dedup();
            if paths.len() > MAX_PATHS {
                self.add(std::mem::take(&mut paths));
            }
            self.locals.insert(name, paths);
        }
    }

    fn visit_macro(&mut self, definition: &Macro<'a>) {
        let outer = self.locals.clone();
        self.read_all(&definition.defaults);
        for argument in &definition.args {
            self.declare(argument);
        }
        self.visit_all(&definition.body);
        self.locals = outer;
    }

    /// Visits `{% set TARGET = VALUE %}`. An alias reads nothing until it is used.
    fn assign(&mut self, target: &Expr<'a>, value: &Expr<'a>) {
        let paths = self.resolve(value);
        if let Expr::Var(variable) = target {
            self.locals.insert(variable.id, paths);
        } else {
            self.add(paths);
            self.declare(target);
        }
    }

    /// Makes the names in `target` variables of the template itself.
    fn declare(&mut self, target: &Expr<'a>) {
        match target {
            Expr::Var(variable) => drop(self.locals.insert(variable.id, Vec::new())),
            Expr::List(list) => list.items.iter().for_each(|item| self.declare(item)),
            Expr::Tuple(tuple) => tuple.items.iter().for_each(|item| self.declare(item)),
            _ => {}
        }
    }

    /// Visits an expression whose whole value is used.
    fn read(&mut self, expression: &Expr<'a>) {
        let paths = self.resolve(expression);
        self.add(paths);
    }

    fn read_condition(&mut self, condition: &Expr<'a>) {
        let was_hidden = std::mem::replace(&mut self.is_hidden, true);
        self.read(condition);
        self.is_hidden = was_hidden;
    }

    fn read_all<'e>(&mut self, expressions: impl IntoIterator<Item = &'e Expr<'a>>)
    where
        'a: 'e,
    {
        for expression in expressions {
            self.read(expression);
        }
    }

    fn add(&mut self, paths: Vec<Path>) {
        if !self.is_hidden {
            self.reads.revealed.extend(paths.iter().cloned());
        }
        self.reads.paths.extend(paths);
    }

    /// Returns the paths for which an expression stands, if it only selects a value. Otherwise reads its operands.
    fn resolve(&mut self, expression: &Expr<'a>) -> Vec<Path> {
        match expression {
            Expr::Var(variable) => return resolve_name(&self.locals, variable.id),
            Expr::GetAttr(get) => return self.select(&get.expr, get.name),
            Expr::GetItem(get) => match as_text(&get.subscript_expr) {
                Some(name) => return self.select(&get.expr, name),
                None => self.read_all([&get.expr, &get.subscript_expr]),
            },
            Expr::Const(_) => {}
            Expr::Slice(slice) => {
                self.read(&slice.expr);
                self.read_all([&slice.start, &slice.stop, &slice.step].into_iter().flatten());
            }
            Expr::UnaryOp(operation) => self.read(&operation.expr),
            Expr::BinOp(operation) => self.read_all([&operation.left, &operation.right]),
            Expr::Compare(comparison) => {
                self.read(&comparison.expr);
                self.read_all(comparison.ops.iter().map(|operation| &operation.expr));
            }
            Expr::IfExpr(choice) => {
                self.read_condition(&choice.test_expr);
                self.read(&choice.true_expr);
                self.read_all(&choice.false_expr);
            }
            Expr::Filter(filter) => self.read_filter(filter, ONE_WAY_FILTERS.contains(&filter.name)),
            Expr::Test(test) => {
                self.read(&test.expr);
                self.read_all(test.args.iter().map(value_of));
            }
            Expr::Call(call) => self.read_call(call),
            Expr::List(list) => self.read_all(&list.items),
            Expr::Tuple(tuple) => self.read_all(&tuple.items),
            Expr::Map(map) => self.read_all(map.keys.iter().chain(&map.values)),
        }
        Vec::new()
    }

    /// Returns the paths for which the field `name` of `table` stands.
    fn select(&mut self, table: &Expr<'a>, name: &str) -> Vec<Path> {
        self.reads.fields.insert(name.to_owned());
        if let Expr::Filter(filter) = table
            && filter.name == "self_signed"
        {
            self.read_filter(filter, CERTIFICATE_FIELDS.contains(&name));
            return Vec::new();
        }
        let mut paths = self.resolve(table);
        for path in paths.iter_mut().filter(|path| path.len() < MAX_PATHS) {
            path.push(name.to_owned());
        }
        paths
    }

    fn read_filter(&mut self, filter: &Filter<'a>, is_one_way: bool) {
        if FIELD_FILTERS.contains(&filter.name) {
            let names = filter.args.iter().map(value_of).filter_map(as_text);
            let fields = names.flat_map(|name| name.split('.'));
            self.reads.fields.extend(fields.map(str::to_owned));
        }
        let was_hidden = self.is_hidden;
        self.is_hidden |= is_one_way;
        self.read_all(&filter.expr);
        self.read_all(filter.args.iter().map(value_of));
        self.is_hidden = was_hidden;
    }

    fn read_call(&mut self, call: &Call<'a>) {
        self.read(&call.expr);
        self.read_all(call.args.iter().map(value_of));
    }
}

fn resolve_name(locals: &BTreeMap<&str, Vec<Path>>, name: &str) -> Vec<Path> {
    locals.get(name).cloned().unwrap_or_else(|| vec![vec![name.to_owned()]])
}

fn value_of<'e, 'a>(argument: &'e CallArg<'a>) -> &'e Expr<'a> {
    let (CallArg::Pos(value) | CallArg::Kwarg(_, value) | CallArg::PosSplat(value) | CallArg::KwargSplat(value)) =
        argument;
    value
}

/// Returns the value of an expression that is a literal text.
fn as_text<'e>(expression: &'e Expr<'_>) -> Option<&'e str> {
    match expression {
        Expr::Const(constant) => constant.value.as_str(),
        _ => None,
    }
}
