//! Errors from reading and validating `site.toml`.

use std::path::{Path, PathBuf};

use forebay_program::console::printable;

/// Why `site.toml` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SiteError {
    /// The file cannot be read.
    #[error("{}: {reason}; create it with `forebay-site init` or from site.example.toml, or pass another file with --file", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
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

impl SiteError {
    /// The error for a failed read of the file.
    pub(crate) fn of_read(path: &Path, reason: std::io::Error) -> Self {
        if reason.kind() != std::io::ErrorKind::FileTooLarge {
            return Self::Unreadable { path: path.into(), reason };
        }
        let remedy = "check that this is the site's configuration, and shorten it".into();
        let fault = Fault { line: 0, column: 0, key: String::new(), text: reason.to_string(), remedy };
        Self::Refused { path: path.into(), faults: vec![fault] }
    }
}

fn lines(path: &Path, faults: &[Fault]) -> String {
    let line = |fault: &Fault| match fault.line {
        0 => format!("{}: {fault}", path.display()),
        line => format!("{}:{line}:{}: {fault}", path.display(), fault.column),
    };
    faults.iter().map(|fault| printable(&line(fault))).collect::<Vec<_>>().join("\n")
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
