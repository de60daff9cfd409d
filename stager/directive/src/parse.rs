//! Builds [`Directives`] from scanned words, after checking them against the table in [`crate::grammar`].

use crate::choice::{Commit, Conflict, Gate, Notify, OnError, Ready, Version, When};
use crate::error::{Code, DirectiveError, ValueError};
use crate::grammar::{self, ArgumentKind, INPUT_VARIABLES, KeyKind, Later, VERBS, Verb};
use crate::scan::{Scanned, Statement, Word};
use crate::statement::{Checkpoint, Directives, Input, Output, Scratch, WorkspaceUse};
use crate::target::{ScratchPath, Uri};
use crate::value::{check_name, env_name, parse_capacity, parse_duration_s};
use crate::{lookalike, pattern_list};

/// The generations of a checkpoint that stay without `keep=`.
const DEFAULT_KEEP: u32 = 3;
const LATER: &str = "is not available in this release";

impl Directives {
    /// Reads the `#FOREBAY` lines at the head of a script, and then the text of `--forebay=`.
    pub fn parse(script: &str, option: &str) -> Result<Self, DirectiveError> {
        let read = || {
            let mut reader = Reader::default();
            for statement in &Scanned::of(script, option)?.statements {
                reader.statement(&check(statement)?)?;
            }
            reader.finish()
        };
        read().map_err(|error| lookalike::explain(error, script, option))
    }
}

/// Whether a job has any directive. Such a job is held at submission even if [`Directives::is_empty`], as with
/// `opt gate=auto`.
pub fn has_statements(script: &str, option: &str) -> bool {
    !Scanned::of(script, option).is_ok_and(|scanned| scanned.statements.is_empty())
}

/// One statement whose words have been checked against the table.
struct Checked<'a> {
    verb: &'static Verb,
    line: u32,
    column: u32,
    arguments: Vec<&'a Word>,
    keys: Vec<&'a Word>,
}

impl Checked<'_> {
    fn fail(&self, code: Code, text: String, remedy: impl Into<String>) -> DirectiveError {
        ValueError::new(code, text, remedy).at(self.line, self.column)
    }

    fn word(&self, key: &str) -> Option<&Word> {
        self.keys.iter().copied().find(|word| word.key.as_deref() == Some(key))
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.word(key).map(|word| word.value.as_str())
    }

    /// The value of a key, read by `read`.
    fn read<T>(&self, key: &str, read: fn(&str) -> Result<T, ValueError>) -> Result<Option<T>, DirectiveError> {
        let Some(word) = self.word(key) else { return Ok(None) };
        read(&word.value).map(Some).map_err(|found| found.at(self.line, word.value_column))
    }

    /// The value of a key that is one of a few words; the table has already refused all others.
    fn choice<T: Default>(&self, key: &str, from_word: fn(&str) -> Option<T>) -> T {
        self.text(key).and_then(from_word).unwrap_or_default()
    }

    fn patterns(&self, key: &str) -> Vec<String> {
        self.text(key).map(pattern_list::parse).unwrap_or_default()
    }
}

#[derive(Default)]
struct Reader {
    directives: Directives,
    /// Line and column of each output's path.
    output_places: Vec<(u32, u32)>,
    /// Keys of `opt` seen so far.
    options_said: Vec<&'static str>,
}

impl Reader {
    fn statement(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        match said.verb.name {
            "scratch" => self.scratch(said),
            "in" => self.input(said),
            "out" => self.output(said),
            "use" => self.workspace(said),
            "checkpoint" => self.checkpoint(said),
            _ => self.options(said),
        }
    }

    fn workspace(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        let Some(name) = said.text("workspace").map(str::to_owned) else {
            let remedy = format!("write it as in '{}'", said.verb.example);
            return Err(said.fail(Code::Argument, "'use' has no workspace=".into(), remedy));
        };
        if let Some(other) = self.directives.workspaces.iter().find(|other| env_name(&other.name) == env_name(&name)) {
            return Err(duplicate(said, "workspace", &name, &other.name, "workspace="));
        }
        if said.word("owner").and(said.word("group")).is_some() {
            return Err(said.fail(Code::Duplicate, "'use' has both owner= and group=".into(), "keep one of them"));
        }
        let owner = said.text("owner").map(str::to_owned).or(said.text("group").map(|group| format!("@{group}")));
        let read_only = said.text("mode") == Some("ro");
        self.directives.workspaces.push(WorkspaceUse { name, owner, read_only });
        Ok(())
    }

    fn scratch(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        let name = said.text("name").unwrap_or(Scratch::DEFAULT_NAME).to_owned();
        if let Some(other) = self.directives.scratch.iter().find(|other| env_name(&other.name) == env_name(&name)) {
            return Err(duplicate(said, "scratch", &name, &other.name, "name="));
        }
        let capacity_bytes = said.read("capacity", parse_capacity)?;
        let keep_s = said.read("keep", parse_duration_s)?;
        self.directives.scratch.push(Scratch { name, capacity_bytes, keep_s });
        Ok(())
    }

    fn input(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        let source = Uri::parse_source(&said.arguments[0].value)
            .map_err(|found| found.at(said.line, said.arguments[0].value_column))?;
        let version = said.read("version", parse_version)?.unwrap_or_default();
        let (what, keys): (_, &[&str]) = match version {
            _ if source.is_path() => ("directory", &["include", "exclude", "mode"]),
            _ if !source.is_snapshot() => ("", &[]),
            Version::Id(_) => ("snapshot", &["version"]),
            _ => ("snapshot", &["include", "exclude", "ready", "mode"]),
        };
        for key in keys {
            if let Some(word) = said.word(key) {
                let text = format!("'{key}=' does not apply to a {what}, which is read in place");
                let remedy = format!("remove it; a longer path selects a part of the {what}");
                let found = ValueError::new(Code::Key, text, remedy);
                return Err(found.at(said.line, word.column));
            }
        }
        let name = said.text("as").unwrap_or_else(|| source.last_component()).to_owned();
        if check_name(&name).is_err() {
            let text = format!("'{name}', the last component of the source, is not a valid name");
            return Err(said.fail(Code::Name, text, "add as=NAME"));
        }
        for other in &self.directives.inputs {
            if variables_meet(&env_name(&name), &env_name(&other.name)) {
                return Err(duplicate(said, "input", &name, &other.name, "as="));
            }
        }
        self.directives.inputs.push(Input {
            source,
            name,
            version,
            ready: said.choice("ready", Ready::from_word),
            include: said.patterns("include"),
            exclude: said.patterns("exclude"),
            is_writable: said.text("mode") == Some("cow"),
        });
        Ok(())
    }

    fn output(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        let at = |word: &Word| (said.line, word.value_column);
        let (path, destination) = (said.arguments[0], said.arguments[1]);
        self.output_places.push(at(path));
        let output = Output {
            path: ScratchPath::parse(&path.value).map_err(|found| found.at(said.line, path.value_column))?,
            destination: Uri::parse(&destination.value)
                .map_err(|found| found.at(said.line, destination.value_column))?,
            when: said.choice("when", When::from_word),
            conflict: said.choice("conflict", Conflict::from_word),
            required: said.choice("required", Commit::from_word),
            marker: said.text("marker").unwrap_or(Output::DEFAULT_MARKER).to_owned(),
            include: said.patterns("include"),
            exclude: said.patterns("exclude"),
            every_s: None,
            evicts: said.text("evict") == Some("yes"),
            checkpoint: None,
        };
        let is_absolute = output.path.scratch().is_empty();
        if is_absolute && (said.verb.name == "checkpoint" || said.word("every").is_some()) {
            let text = format!("'{}' is in no scratch directory, so it can be copied only after the job", path.value);
            return Err(said.fail(Code::Value, text, "name a scratch directory, as in work:results/"));
        }
        if output.evicts && !is_absolute {
            return Err(said.fail(Code::Key, "'evict=' applies only to an absolute path".into(), "remove it"));
        }
        if self.directives.outputs.iter().any(|other| other.destination == output.destination) {
            let text = format!("two outputs go to '{}'", output.destination);
            return Err(said.fail(Code::Duplicate, text, "give each its own destination"));
        }
        self.directives.outputs.push(Output { every_s: said.read("every", parse_interval_s)?, ..output });
        Ok(())
    }

    fn checkpoint(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        self.output(said)?;
        let keep = said.read("keep", parse_keep)?.unwrap_or(DEFAULT_KEEP);
        let (from, origin) = match said.text("from").is_some_and(|text| text.contains('/')) {
            true => (None, said.read("from", Uri::parse)?),
            false => (said.read("from", parse_generation)?, None),
        };
        let index = self.directives.outputs.len() - 1;
        let directory = |at: usize| format!("{}/", self.directives.outputs[at].path.to_string().trim_end_matches('/'));
        let place = |at: usize| self.directives.outputs[at].destination.to_string().trim_end_matches('/').to_owned();
        if (0..index).any(|at| place(at) == place(index)) {
            return Err(said.fail(
                Code::Duplicate,
                format!("two outputs go to '{}'", place(index)),
                "give each its own destination",
            ));
        }
        let own = directory(index);
        let overlaps = |other: String| other.starts_with(&own) || own.starts_with(&other);
        let mut checkpoints = (0..index).filter(|at| self.directives.outputs[*at].checkpoint.is_some());
        if own.ends_with(":/") || checkpoints.any(|at| overlaps(directory(at))) {
            return Err(said.fail(
                Code::Value,
                "a checkpoint needs a directory of its own".into(),
                "name one as in work:ckpt/",
            ));
        }
        let output = &mut self.directives.outputs[index];
        (output.when, output.marker) = (When::Always, Output::DEFAULT_MARKER.into());
        output.checkpoint = Some(Checkpoint { keep, marker: said.text("marker").map(str::to_owned), from, origin });
        Ok(())
    }

    fn options(&mut self, said: &Checked<'_>) -> Result<(), DirectiveError> {
        for word in &said.keys {
            let key = word.key.as_deref().and_then(|key| said.verb.key(key)).map_or("", |key| key.name);
            if self.options_said.contains(&key) {
                let found = ValueError::new(Code::Duplicate, format!("'{key}=' is given twice"), "keep one of them");
                return Err(found.at(said.line, word.column));
            }
            self.options_said.push(key);
        }
        let options = &mut self.directives.options;
        if said.text("gate") == Some("bb") {
            (options.burst_buffer, options.gate) = (true, Gate::Hold);
        }
        options.tmpdir |= said.text("tmpdir") == Some("yes");
        options.chdir |= said.text("chdir") == Some("yes");
        options.warm |= said.text("warm") == Some("yes");
        options.refuses_chmod |= said.text("chmod") == Some("no");
        options.gate = said.text("gate").and_then(Gate::from_word).unwrap_or(options.gate);
        options.on_error = said.text("on_error").and_then(OnError::from_word).unwrap_or(options.on_error);
        options.notify = said.text("notify").and_then(Notify::from_word).unwrap_or(options.notify);
        options.wait_s = said.read("wait", parse_duration_s)?.or(options.wait_s);
        Ok(())
    }

    /// Runs the checks that span several statements.
    fn finish(self) -> Result<Directives, DirectiveError> {
        let mut directives = self.directives;
        let has_checkpoint = directives.outputs.iter().any(|output| output.checkpoint.is_some());
        let needs_scratch = directives.options.tmpdir || directives.options.chdir || has_checkpoint;
        if needs_scratch && directives.scratch.is_empty() {
            directives.scratch.push(Scratch { name: Scratch::DEFAULT_NAME.into(), capacity_bytes: None, keep_s: None });
        }
        for (output, (line, column)) in directives.outputs.iter().zip(self.output_places) {
            let scratch = output.path.scratch();
            let is_drop_box = scratch == Output::DROP_BOX && output.path.path().is_empty();
            let is_workspace =
                output.checkpoint.is_none() && directives.workspaces.iter().any(|used| used.name == scratch);
            let is_declared = directives.scratch.iter().any(|declared| declared.name == scratch);
            if !(scratch.is_empty() || is_drop_box || is_workspace || is_declared) {
                let text = format!("'{}' refers to an undeclared scratch directory", output.path);
                let remedy = format!("add '#FOREBAY scratch name={scratch}'");
                return Err(ValueError::new(Code::Name, text, remedy).at(line, column));
            }
        }
        Ok(directives)
    }
}

fn parse_version(text: &str) -> Result<Version, ValueError> {
    let remedy = "write latest, pin, or at least 6 characters of an id that 'forebay job status' shows";
    Version::from_word(text).ok_or_else(|| ValueError::new(Code::Value, format!("'{text}' is not a version"), remedy))
}

fn parse_keep(text: &str) -> Result<u32, ValueError> {
    let count = text.parse().ok().filter(|count| (1..=1000).contains(count));
    count.ok_or_else(|| {
        ValueError::new(Code::Value, format!("'{text}' is not a number of generations"), "write 1 to 1000")
    })
}

fn parse_generation(text: &str) -> Result<u64, ValueError> {
    let number =
        if text == "none" { Some(0) } else { text.parse().ok().filter(|number| (1..1_000_000_000).contains(number)) };
    let remedy = "write a number that 'forebay job generations' shows, none, or the URL of another run";
    number.ok_or_else(|| ValueError::new(Code::Value, format!("'{text}' is not a generation"), remedy))
}

fn parse_interval_s(text: &str) -> Result<u64, ValueError> {
    match parse_duration_s(text)? {
        0 => Err(ValueError::new(Code::Value, format!("interval '{text}' is zero"), "write at least 1s")),
        seconds => Ok(seconds),
    }
}

/// Whether two inputs with these variable names would set one variable twice.
fn variables_meet(a: &str, b: &str) -> bool {
    let is_variable_of = |long: &str, short: &str| {
        long.strip_prefix(short)
            .and_then(|rest| rest.strip_prefix('_'))
            .is_some_and(|rest| INPUT_VARIABLES.contains(&rest))
    };
    a == b || is_variable_of(a, b) || is_variable_of(b, a)
}

fn duplicate(said: &Checked<'_>, what: &str, name: &str, other: &str, key: &str) -> DirectiveError {
    let text = match name == other {
        true => format!("two {what} directives are named '{name}'"),
        false => format!("{what} names '{name}' and '{other}' give the same environment variable"),
    };
    said.fail(Code::Duplicate, text, format!("give each its own {key}"))
}

/// Checks a statement's words against the table.
fn check(statement: &Statement) -> Result<Checked<'_>, DirectiveError> {
    let line = statement.line;
    let first = &statement.words[0];
    let verb = check_verb(first).map_err(|found| found.at(line, first.column))?;
    let mut checked = Checked { verb, line, column: first.column, arguments: Vec::new(), keys: Vec::new() };
    for word in &statement.words[1..] {
        match word.key.as_deref() {
            Some(key) => {
                check_key(verb, key, &checked).map_err(|found| found.at(line, word.column))?;
                check_value(verb, key, &word.value).map_err(|found| found.at(line, word.value_column))?;
                checked.keys.push(word);
            }
            None => {
                check_argument(verb, checked.arguments.len(), &word.value)
                    .map_err(|found| found.at(line, word.column))?;
                checked.arguments.push(word);
            }
        }
    }
    if let Some(missing) = verb.arguments.get(checked.arguments.len()) {
        let text = format!("'{}' has no {}", verb.name, missing.name);
        return Err(checked.fail(Code::Argument, text, format!("write it as in '{}'", verb.example)));
    }
    Ok(checked)
}

fn check_verb(first: &Word) -> Result<&'static Verb, ValueError> {
    let word = match &first.key {
        Some(key) => key,
        None => &first.value,
    };
    let known = grammar::verb(word).filter(|_| first.key.is_none());
    let Some(verb) = known else {
        let names = || VERBS.iter().filter(|verb| verb.supported).map(|verb| verb.name);
        let near = grammar::nearest(word, names()).map(|near| format!(", nearest is '{near}'")).unwrap_or_default();
        let remedy = format!("start with one of {}", names().collect::<Vec<_>>().join(", "));
        return Err(ValueError::new(Code::Verb, format!("unknown verb '{word}'{near}"), remedy));
    };
    if !verb.supported {
        let text = format!("'{}' {LATER}", verb.name);
        return Err(ValueError::new(Code::Unsupported, text, "stage the data with 'in' instead"));
    }
    Ok(verb)
}

fn check_key(verb: &Verb, name: &str, so_far: &Checked<'_>) -> Result<(), ValueError> {
    let names = || verb.supported_keys().collect::<Vec<_>>();
    let Some(key) = verb.key(name) else {
        let near = grammar::nearest(name, names()).map(|near| format!(", nearest is '{near}='")).unwrap_or_default();
        let text = format!("unknown key '{name}=' of '{}'{near}", verb.name);
        return Err(ValueError::new(Code::Key, text, format!("'{}' takes {}", verb.name, names().join(", "))));
    };
    if key.kind == KeyKind::Unsupported {
        let text = format!("'{name}=' of '{}' {LATER}", verb.name);
        return Err(ValueError::new(Code::Unsupported, text, format!("'{}' takes {}", verb.name, names().join(", "))));
    }
    if so_far.word(name).is_some() {
        return Err(ValueError::new(Code::Duplicate, format!("'{name}=' is given twice"), "keep one of them"));
    }
    Ok(())
}

fn check_value(verb: &Verb, name: &str, value: &str) -> Result<(), ValueError> {
    let Some(key) = verb.key(name) else { return Ok(()) };
    match key.kind {
        KeyKind::Name => check_name(value),
        KeyKind::Capacity => parse_capacity(value).map(drop),
        KeyKind::Duration => parse_duration_s(value).map(drop),
        KeyKind::Patterns if value.split(',').any(str::is_empty) => Err(ValueError::new(
            Code::Value,
            format!("'{name}=' has an empty pattern"),
            "write patterns separated by single commas, as in \"*.jpg,*.png\"",
        )),
        KeyKind::Choice { .. } if name == "ready" => Ready::from_word(value).map(drop).ok_or_else(|| {
            ValueError::new(Code::Unsupported, format!("'ready={value}' {LATER}"), "write 1% to 100%, or none")
        }),
        KeyKind::Choice { now, later } if !now.contains(&value) => {
            let known = match later {
                Later::Words(words) => words.contains(&value),
                Later::AnyOther => true,
            };
            let remedy = format!("write {}", now.join(", "));
            Err(match known {
                true => ValueError::new(Code::Unsupported, format!("'{name}={value}' {LATER}"), remedy),
                false => ValueError::new(Code::Value, format!("'{value}' is not a valid value for '{name}='"), remedy),
            })
        }
        KeyKind::Patterns | KeyKind::Start | KeyKind::Choice { .. } | KeyKind::Unsupported => Ok(()),
    }
}

fn check_argument(verb: &Verb, index: usize, value: &str) -> Result<(), ValueError> {
    let Some(argument) = verb.arguments.get(index) else {
        let near = grammar::nearest(value, verb.supported_keys());
        let text = format!("unexpected argument '{value}' for '{}'", verb.name);
        let remedy = match near {
            Some(near) => format!("write {near}=..., without spaces"),
            None => format!(
                "write options as key=value, with keys {}",
                verb.supported_keys().collect::<Vec<_>>().join(", ")
            ),
        };
        return Err(ValueError::new(Code::Argument, text, remedy));
    };
    match argument.kind {
        ArgumentKind::Uri if verb.name == "in" => Uri::parse_source(value).map(drop),
        ArgumentKind::Uri => Uri::parse(value).map(drop),
        ArgumentKind::ScratchPath => ScratchPath::parse(value).map(drop),
    }
}

#[cfg(test)]
#[path = "parse_tests.rs"]
mod tests;
