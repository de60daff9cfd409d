//! The table of verbs and keys, shared by the parser and the generator of `job_submit.lua`.

use crate::choice::{Commit, Conflict, Notify, OnError, Ready, When};

/// Magic word at the start of a directive line.
pub const MAGIC: &str = "#FOREBAY";
/// Maximum bytes of statement text, in script lines and option text together.
pub const MAX_TEXT_BYTES: usize = 64 * 1024;
/// Maximum number of statements.
pub const MAX_STATEMENTS: usize = 256;
/// Maximum bytes of leading comments that are searched for directives.
pub const MAX_HEAD_BYTES: usize = 1024 * 1024;
/// Number of lines at the start of a script that are searched for near misses. Every job's script is searched inside
/// slurmctld, so the work must be small.
pub const MAX_CHECKED_LINES: usize = 5_000;
/// Number of bytes at the start of each line that are searched for a near miss.
pub const MAX_CHECKED_LINE_BYTES: usize = 512;
/// Maximum number of warnings for one job.
pub const MAX_WARNINGS: usize = 10;
/// Longest name, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// Longest URI or path, in bytes.
pub const MAX_TARGET_BYTES: usize = 4096;
/// Letters that may follow `%` in a URI or path; `%%` is a percent sign.
pub const SUBSTITUTIONS: &[char] = &['A', 'a', 'j', 'u', 'x', 'd'];
/// Suffixes of an input's environment variables. No input may be named like another plus one of these.
pub const INPUT_VARIABLES: &[&str] = &["VERSION", "FILES", "BYTES", "READY"];

/// One verb: a statement is the verb, its arguments and its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verb {
    /// The word.
    pub name: &'static str,
    /// Whether this release implements it; an unimplemented verb is rejected by name.
    pub supported: bool,
    /// Positional arguments, all of them required.
    pub arguments: &'static [Argument],
    /// Keys it takes.
    pub keys: &'static [Key],
    /// A valid example, for error messages.
    pub example: &'static str,
}

/// A positional argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Argument {
    /// What it is called in messages.
    pub name: &'static str,
    /// Its type.
    pub kind: ArgumentKind,
}

/// The type of a positional argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArgumentKind {
    /// `s3://bucket/prefix/` or `file:///path/`; for a source also a snapshot or a path.
    Uri,
    /// `scratchname:relative/path`, or an absolute path.
    ScratchPath,
}

/// One key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key {
    /// The word before `=`.
    pub name: &'static str,
    /// The type of its value.
    pub kind: KeyKind,
}

/// The type of a key's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyKind {
    /// Letters, digits, `.`, `_` and `-`.
    Name,
    /// A number and a unit.
    Capacity,
    /// An integer and `s`, `m`, `h` or `d`.
    Duration,
    /// Patterns separated by commas.
    Patterns,
    /// A generation's number, `none`, or a URI.
    Start,
    /// One of a few words.
    Choice {
        /// Supported keywords.
        now: &'static [&'static str],
        /// Reserved keywords that this release does not implement.
        later: Later,
    },
    /// The key is reserved but not implemented, so it is rejected.
    Unsupported,
}

/// Keywords reserved for a later release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Later {
    /// The listed words.
    Words(&'static [&'static str]),
    /// Every word that is not supported now.
    AnyOther,
}

const fn key(name: &'static str, kind: KeyKind) -> Key {
    Key { name, kind }
}

const fn choice(now: &'static [&'static str]) -> KeyKind {
    KeyKind::Choice { now, later: Later::Words(&[]) }
}

const fn choice_of_more(now: &'static [&'static str]) -> KeyKind {
    KeyKind::Choice { now, later: Later::AnyOther }
}

const SOURCE: Argument = Argument { name: "source", kind: ArgumentKind::Uri };
const PATH: Argument = Argument { name: "path", kind: ArgumentKind::ScratchPath };
const DESTINATION: Argument = Argument { name: "destination", kind: ArgumentKind::Uri };

/// Every verb.
pub const VERBS: &[Verb] = &[
    Verb {
        name: "scratch",
        supported: true,
        arguments: &[],
        keys: &[
            key("name", KeyKind::Name),
            key("capacity", KeyKind::Capacity),
            key("keep", KeyKind::Duration),
            key("pool", KeyKind::Unsupported),
            key("keep_on", KeyKind::Unsupported),
            key("layout", KeyKind::Unsupported),
            key("shared", KeyKind::Unsupported),
        ],
        example: "scratch capacity=2GiB keep=24h",
    },
    Verb {
        name: "in",
        supported: true,
        arguments: &[SOURCE],
        keys: &[
            key("as", KeyKind::Name),
            key("version", KeyKind::Name),
            key("ready", choice_of_more(Ready::WORDS)),
            key("include", KeyKind::Patterns),
            key("exclude", KeyKind::Patterns),
            key("to", KeyKind::Unsupported),
            key("verify", KeyKind::Unsupported),
            key("on_missing", KeyKind::Unsupported),
            key("on_change", KeyKind::Unsupported),
            key("links", KeyKind::Unsupported),
            key("mode", choice(&["ro", "cow"])),
        ],
        example: "in s3://bucket/dataset/ as=dataset",
    },
    Verb {
        name: "out",
        supported: true,
        arguments: &[PATH, DESTINATION],
        keys: &[
            key("when", choice(When::WORDS)),
            key("conflict", choice(Conflict::WORDS)),
            key("required", choice(Commit::WORDS)),
            key("marker", KeyKind::Name),
            key("include", KeyKind::Patterns),
            key("exclude", KeyKind::Patterns),
            key("every", KeyKind::Duration),
            key("evict", choice(&["yes", "no"])),
            key("verify", KeyKind::Unsupported),
            key("pack", KeyKind::Unsupported),
            key("after", KeyKind::Unsupported),
        ],
        example: "out work:results/ s3://bucket/results/%j/",
    },
    Verb {
        name: "opt",
        supported: true,
        arguments: &[],
        keys: &[
            key("gate", choice(&["auto", "hold", "lazy", "bb"])),
            key("on_error", choice(OnError::WORDS)),
            key("wait", KeyKind::Duration),
            key("notify", choice_of_more(Notify::WORDS)),
            key("tmpdir", choice(&["yes", "no"])),
            key("chdir", choice(&["yes", "no"])),
            key("warm", choice(&["yes", "no"])),
            key("chmod", choice(&["yes", "no"])),
            key("priority", KeyKind::Unsupported),
            key("report", KeyKind::Unsupported),
            key("view", KeyKind::Unsupported),
        ],
        example: "opt gate=hold wait=12h",
    },
    Verb {
        name: "use",
        supported: true,
        arguments: &[],
        keys: &[
            key("workspace", KeyKind::Name),
            key("owner", KeyKind::Name),
            key("group", KeyKind::Name),
            key("mode", choice(&["rw", "ro"])),
            key("dataset", KeyKind::Unsupported),
        ],
        example: "use workspace=checkpoints",
    },
    Verb {
        name: "checkpoint",
        supported: true,
        arguments: &[PATH, DESTINATION],
        keys: &[
            key("every", KeyKind::Duration),
            key("keep", KeyKind::Name),
            key("marker", KeyKind::Patterns),
            key("exclude", KeyKind::Patterns),
            key("from", KeyKind::Start),
        ],
        example: "checkpoint work:ckpt/ s3://bucket/run-7/ every=30m keep=3",
    },
];

/// Looks up a verb by name.
pub fn verb(name: &str) -> Option<&'static Verb> {
    VERBS.iter().find(|verb| verb.name == name)
}

impl Verb {
    /// Looks up one of the verb's keys by name.
    pub fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// Returns the keys that this release implements.
    pub fn supported_keys(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.keys.iter().filter(|key| key.kind != KeyKind::Unsupported).map(|key| key.name)
    }
}

/// The candidate with the fewest edits from `word`, if that is at most half of `word`'s characters (and one at least).
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word: Vec<char> = word.chars().take(MAX_NAME_BYTES).map(|c| c.to_ascii_lowercase()).collect();
    let allowed = (word.len() / 2).max(1);
    candidates
        .into_iter()
        .map(|candidate| (edit_distance(&word, candidate), candidate))
        .filter(|(distance, _)| *distance <= allowed)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Insertions, removals, replacements and swaps of neighbours that turn `from` into `to`.
pub(crate) fn edit_distance(from: &[char], to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut before: Vec<usize> = Vec::new();
    let mut above: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.iter().enumerate() {
        let mut row = Vec::with_capacity(to.len() + 1);
        row.push(i + 1);
        for (j, b) in to.iter().enumerate() {
            let replaced = above[j] + usize::from(a != b);
            let mut best = replaced.min(above[j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *a == to[j - 1] && from[i - 1] == *b {
                best = best.min(before[j - 1] + 1);
            }
            row.push(best);
        }
        before = std::mem::replace(&mut above, row);
    }
    above[to.len()]
}

#[cfg(test)]
#[path = "grammar_tests.rs"]
mod tests;
