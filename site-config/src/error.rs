//! Errors from reading and validating `site.toml`.

use std::path::PathBuf;

/// Why `site.toml` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SiteError {
    /// The file cannot be read.
    #[error("{}: {reason}; create it from site.example.toml, or pass another file with --file", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        reason: std::io::Error,
    },
    /// The file's content is invalid.
    #[error("{}", lines(path, faults))]
    Refused {
        /// The file.
        path: PathBuf,
        /// All faults found, in file order; never empty.
        faults: Vec<Fault>,
    },
}

fn lines(path: &std::path::Path, faults: &[Fault]) -> String {
    let line = |fault: &Fault| match fault.line {
        0 => format!("{}: {fault}", path.display()),
        line => format!("{}:{line}:{}: {fault}", path.display(), fault.column),
    };
    faults.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// One error in the file, with its position and remedy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, serde::Serialize)]
#[error("{}{text}; {remedy}", named(key))]
pub struct Fault {
    /// Line, counted from 1; 0 if the fault concerns the whole file.
    pub line: u32,
    /// Column in characters, counted from 1; 0 if the fault concerns the whole file.
    pub column: u32,
    /// The key, as in `gate.default`; empty if the fault concerns no key.
    pub key: String,
    /// What is wrong.
    pub text: String,
    /// How to fix it.
    pub remedy: String,
}

fn named(key: &str) -> String {
    match key {
        "" => String::new(),
        key => format!("{key}: "),
    }
}
