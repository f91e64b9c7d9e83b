//! The files that make up a scenario: its own, and those that it includes, such as a chain definition.
//!
//! The files share one range of byte offsets, as if they were concatenated, so a span also identifies its file.

use std::cell::{OnceCell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trialnet_files::text;

use crate::diag::{Diagnostics, Problem, SourceFile, Span};
use crate::raw::At;

/// A file, followed by the files that were included after it.
pub(crate) struct Source {
    /// The path of the file, or another name.
    name: String,
    /// The text, and the name that diagnostics show.
    file: Arc<SourceFile>,
    /// The offset of the file's first byte.
    pub(crate) start: usize,
    /// Whether the file is compiled into trialnet.
    pub(crate) is_builtin: bool,
    /// Whether the file is the scenario, one of its base files or a change to them, and not a file that they name.
    pub(crate) is_scenario: bool,
    /// The relative paths of the scenario that have been made absolute. Only the first file has them.
    relative_paths: RefCell<Vec<RelativePath>>,
    /// The result of [`Self::padded_text`].
    padded: OnceCell<String>,
    /// The offsets of the text's line breaks.
    line_breaks: OnceCell<Vec<usize>>,
    /// The line of `extends`. Only the first file has it.
    extends_line: OnceCell<usize>,
    /// A linked list can grow while its texts are borrowed.
    next: OnceCell<Box<Source>>,
}

/// A path that a scenario has in relative form.
struct RelativePath {
    absolute: PathBuf,
    /// The path as it was written.
    literal: String,
    /// That path after the directory of its file.
    joined: PathBuf,
}

impl Source {
    /// Creates the source of a scenario. If `name` is the path of a file, relative paths resolve from its directory.
    pub(crate) fn new(name: &str, text: &str) -> Self {
        let file = SourceFile {
            name: name.to_owned(),
            text: text.to_owned(),
        };
        Self {
            name: name.to_owned(),
            file: Arc::new(file),
            start: 0,
            is_builtin: false,
            is_scenario: true,
            relative_paths: RefCell::default(),
            padded: OnceCell::new(),
            line_breaks: OnceCell::new(),
            extends_line: OnceCell::new(),
            next: OnceCell::new(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the whole text with its span.
    pub(crate) fn spanned_text(&self) -> At<String> {
        At::new(&(self.start..self.start + self.text().len()), self.text().to_owned())
    }

    pub(crate) fn text(&self) -> &str {
        &self.file.text
    }

    /// Returns the text, prefixed with `start` spaces so that a parser's spans are offsets into the combined sources.
    pub(crate) fn padded_text(&self) -> &str {
        self.padded.get_or_init(|| " ".repeat(self.start) + self.text())
    }

    fn files(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |source| source.next.get().map(|next| &**next))
    }

    /// Returns the paths of the files that have been included.
    pub(crate) fn included_paths(&self) -> Vec<PathBuf> {
        let names = self.files().skip(1).map(|source| PathBuf::from(&source.name));
        names.filter(|path| path.is_file()).collect()
    }

    /// Returns the paths of the files that the scenario names, such as its chain definition, without its base files.
    pub(crate) fn named_paths(&self) -> Vec<PathBuf> {
        let named = self.files().filter(|source| !source.is_scenario);
        let paths = named.map(|source| PathBuf::from(&source.name));
        paths.filter(|path| path.is_file()).collect()
    }

    /// Returns the file that contains `span`.
    pub(crate) fn file_at(&self, span: &Span) -> &Self {
        let before = self.files().take_while(|source| source.start <= span.start);
        before.last().unwrap_or(self)
    }

    /// Returns whether `span` is in a file that is compiled into trialnet.
    pub(crate) fn is_builtin_at(&self, span: &Span) -> bool {
        self.file_at(span).is_builtin
    }

    /// Returns the text of `span`.
    pub(crate) fn slice(&self, span: &Span) -> &str {
        let source = self.file_at(span);
        let range = span.start - source.start..span.end.saturating_sub(source.start);
        source.text().get(range).unwrap_or_default()
    }

    /// Resolves `path`, which is written at `span`, from the directory of the file that contains that span.
    pub(crate) fn resolve(&self, path: &str, span: &Span) -> PathBuf {
        let file = Path::new(&self.file_at(span).name);
        // A pipe has no directory of its own.
        let directory = match file.parent() {
            Some(directory) if file.is_file() => directory,
            _ => Path::new(""),
        };
        directory.join(path).components().collect()
    }

    /// Like [`Self::resolve`], but returns an absolute path, which diagnostics still show as it was written.
    pub(crate) fn resolve_to_absolute(&self, path: &str, span: &Span) -> io::Result<PathBuf> {
        let absolute = std::path::absolute(self.resolve(".", span).join(path))?;
        self.relative_paths.borrow_mut().push(RelativePath {
            absolute: absolute.clone(),
            literal: path.to_owned(),
            joined: self.resolve(path, span),
        });
        Ok(absolute)
    }

    /// Returns the value of a key as it was written, even if it is a path that has been made absolute.
    pub(crate) fn literal(&self, value: &str) -> String {
        let known = self.relative_paths.borrow();
        match known.iter().find(|known| known.absolute == Path::new(value)) {
            Some(path) => path.literal.clone(),
            None => value.to_owned(),
        }
    }

    /// Returns `path` for a diagnostic: relative again, if it comes from a relative path of the scenario.
    pub(crate) fn shown(&self, path: &Path) -> PathBuf {
        let known = self.relative_paths.borrow();
        if let Some(same) = known.iter().find(|known| known.absolute == path) {
            return same.joined.clone();
        }
        // A file that the scenario names may name its neighbors.
        for RelativePath { absolute, joined, .. } in known.iter() {
            if joined.file_name().is_some()
                && let Some(directory) = absolute.parent()
                && let Ok(rest) = path.strip_prefix(directory)
            {
                return joined.with_file_name(rest);
            }
        }
        path.to_owned()
    }

    /// Reads a file of at most `limit` bytes and appends it, unless it is already included.
    pub(crate) fn include(&self, path: &Path, limit: u64) -> io::Result<&Self> {
        let name = path.display().to_string();
        if let Some(known) = self.find(&name) {
            return Ok(known);
        }
        // Files that extend each other would otherwise get ever longer names, such as `a/../a/../a/b.toml`.
        if let Ok(real) = std::fs::canonicalize(path) {
            let mut included = self.files().skip(1);
            if let Some(known) =
                included.find(|file| std::fs::canonicalize(&file.name).is_ok_and(|other| other == real))
            {
                return Ok(known);
            }
        }
        let shown = self.shown(path).display().to_string();
        Ok(self.append(Self {
            name,
            is_scenario: false,
            ..Self::new(&shown, &text::read(path, limit)?)
        }))
    }

    /// Appends `text`, the definition of the built-in chain or service `chain`, unless it is already included.
    pub(crate) fn include_builtin(&self, chain: &str, text: &str) -> &Self {
        let name = format!("<built-in {chain}>");
        self.find(&name).unwrap_or_else(|| {
            self.append(Self {
                is_builtin: true,
                is_scenario: false,
                ..Self::new(&name, text)
            })
        })
    }

    /// Appends a part of the scenario, even if it is already included.
    pub(crate) fn include_text(&self, name: &str, text: &str) -> &Self {
        self.append(Self::new(name, text))
    }

    /// Notes the `span` of the scenario's `extends`.
    pub(crate) fn set_extends(&self, span: &Span) {
        let line = self.line(span);
        self.extends_line.get_or_init(|| line);
    }

    /// Returns the 1-based line at which `span` starts in its file. Reports name only the scenario's own file, so what
    /// that inherits is on the line of its `extends`.
    pub(crate) fn line(&self, span: &Span) -> usize {
        let file = self.file_at(span);
        if file.name != self.name
            && let Some(line) = self.extends_line.get()
        {
            return *line;
        }
        let breaks = file
            .line_breaks
            .get_or_init(|| file.text().match_indices('\n').map(|(at, _)| at).collect());
        1 + breaks.partition_point(|at| file.start + at < span.start)
    }

    fn find(&self, name: &str) -> Option<&Self> {
        self.files().find(|source| source.name == name)
    }

    fn last(&self) -> &Self {
        self.files().last().unwrap_or(self)
    }

    /// Returns the offset that the next included file gets.
    pub(crate) fn next_start(&self) -> usize {
        let last = self.last();
        // The gap leaves room for an empty span at the end of the previous file.
        last.start + last.text().len() + 1
    }

    fn append(&self, mut file: Self) -> &Self {
        file.start = self.next_start();
        self.last().next.get_or_init(|| Box::new(file))
    }

    /// Returns the diagnostics in which each of the `problems` quotes the file that has it.
    pub(crate) fn diagnose(&self, mut problems: Vec<Problem>) -> Diagnostics {
        for problem in &mut problems {
            let source = self.file_at(&problem.span);
            problem
                .related
                .retain(|(span, _)| self.file_at(span).start == source.start);
            let related = problem.related.iter_mut().map(|(span, _)| span);
            for span in related.chain([&mut problem.span]) {
                *span = span.start - source.start..span.end - source.start;
            }
            problem.file = (source.start > 0).then(|| Arc::clone(&source.file));
        }
        Diagnostics::new(self.name(), self.text(), problems)
    }
}

/// Reads the text of a scenario file. Unlike the files that it names, it may be a pipe.
///
/// # Errors
/// If the file cannot be read, is larger than 4 MiB, or is not UTF-8 text.
pub fn read_source(path: &Path) -> io::Result<String> {
    text::decode(&text::read_bytes(std::fs::File::open(path)?, text::MAX_TOML)?)
}

#[cfg(test)]
mod tests {
    use crate::validate::tests::options;
    use crate::{Diagnostics, LoadedScenario};

    const SCENARIO: &str = "format = 2\nname = \"x\"\n[network]\nchain = \"chains/mine.toml\"\n\
                            groups.node = { role = \"validator\" }\n[[steps]]\nwait = \"1s\"\n";
    const DEFINITION: &str = "format = 2\nclient = \"ethereum\"\nfiles.app = { from = \"app.j2\" }\n\
                              [components.node]\nbinary = \"./noded\"\nports = { rpc = 8545 }\n";

    /// Writes a definition and its template, and loads `scenario` from their parent directory.
    fn load(root: &tempfile::TempDir, [scenario, definition, app]: [&str; 3]) -> Result<LoadedScenario, Diagnostics> {
        std::fs::create_dir_all(root.path().join("chains")).unwrap();
        for (path, text) in [
            ("x.toml", scenario),
            ("chains/mine.toml", definition),
            ("chains/app.j2", app),
        ] {
            std::fs::write(root.path().join(path), text).unwrap();
        }
        crate::load(&root.path().join("x.toml"), &options())
    }

    #[test]
    fn paths_are_relative_to_their_file_and_survive_a_copy_of_the_scenario() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let loaded = load(&root, [SCENARIO, DEFINITION, "{{ node.name }}"]).unwrap();
        let definition = loaded.plan.first().network.definition.as_ref().unwrap();
        let binary = definition.components[0].executable.binary.as_deref();
        assert_eq!(binary, root.path().join("chains/noded").to_str());
        assert_eq!(definition.files["app"], "{{ node.name }}".into());
        let copy = load(&other, [&loaded.text, "", ""]).unwrap();
        assert_eq!(copy.plan.first().network, loaded.plan.first().network);
    }

    #[test]
    fn an_inherited_step_is_on_the_line_of_extends() {
        let root = tempfile::tempdir().unwrap();
        let base = "network = { chain = 'devnode', validators = 1 }\n#\n#\n#\n[[steps]]\nwait = '1s'";
        std::fs::write(root.path().join("base.toml"), base).unwrap();
        for (steps, line) in [("", 2), ("[[steps]]\nwait = '2s'", 3)] {
            let loaded = load(&root, [&format!("name = 'x'\nextends = 'base.toml'\n{steps}"), "", ""]).unwrap();
            assert_eq!(loaded.plan.first().steps[0].line, line);
        }
    }

    #[test]
    fn a_problem_names_the_file_and_line_that_has_it() {
        let root = tempfile::tempdir().unwrap();
        let definition = format!("{DEFINITION}args = \"{{{{ node.hom }}}}\"\nprots = 1\n");
        let failed = load(&root, [SCENARIO, &definition, "name\n{{ nod }}\n"]);
        let text = failed.unwrap_err().to_string();
        for part in ["mine.toml:7:9", "did you mean `home`?", "mine.toml:8:1", "app.j2:2:1"] {
            assert!(text.contains(part), "no {part} in\n{text}");
        }
        let text = load(&root, [SCENARIO, "format = 2\nname =\n", ""])
            .unwrap_err()
            .to_string();
        assert!(text.contains("mine.toml:2:"), "{text}");
    }
}
