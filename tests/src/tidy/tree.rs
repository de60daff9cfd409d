//! The workspace's files, and the findings that rules report about them.

use std::fmt;
use std::path::Path;
use std::process::Command;

use crate::error::{Context, LabError};

/// One file.
#[derive(Clone, Debug)]
pub struct File {
    /// Path below the workspace's root, with `/`.
    pub path: String,
    /// Contents.
    pub text: String,
    /// Whether it may be executed.
    pub executable: bool,
}

impl File {
    /// Lines with their numbers, from 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines())
    }

    /// Whether this is a test file, judging by its name or location.
    pub fn is_test(&self) -> bool {
        self.path.ends_with("_tests.rs") || self.path.contains("/tests/") || self.path.starts_with("tests/")
    }

    /// File name.
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or(&self.path)
    }
}

/// All files of the workspace that belong to its sources.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// Sorted by path.
    pub files: Vec<File>,
}

impl Tree {
    /// Reads the workspace at `root`: tracked files, and untracked files that git does not ignore.
    pub fn read(root: &Path) -> Result<Self, LabError> {
        let listed = Command::new("git")
            .args(["ls-files", "--cached", "--others", "--exclude-standard", "-z"])
            .current_dir(root)
            .output()
            .context(|| "run git ls-files".to_owned())?;
        if !listed.status.success() {
            return Err(LabError::Lab(format!("git ls-files: {}", String::from_utf8_lossy(&listed.stderr))));
        }
        let names = String::from_utf8_lossy(&listed.stdout).into_owned();
        let mut files: Vec<File> = names.split_terminator('\0').filter_map(|name| read_file(root, name)).collect();
        files.sort_by(|a, b| a.path.cmp(&b.path));
        files.dedup_by(|a, b| a.path == b.path);
        Ok(Tree { files })
    }

    /// Builds an in-memory tree, for testing the rules.
    pub fn of(files: &[(&str, &str)]) -> Self {
        let file =
            |&(path, text): &(&str, &str)| File { path: path.to_owned(), text: text.to_owned(), executable: false };
        Tree { files: files.iter().map(file).collect() }
    }

    /// The Rust sources.
    pub fn rust(&self) -> impl Iterator<Item = &File> {
        self.files.iter().filter(|file| file.path.ends_with(".rs"))
    }

    /// The file at `path`.
    pub fn get(&self, path: &str) -> Option<&File> {
        self.files.iter().find(|file| file.path == path)
    }

    /// Each crate's directory, manifest file and parsed manifest. Skips manifests that do not parse, which cargo
    /// reports.
    pub fn manifests(&self) -> Vec<(&str, &File, toml::Table)> {
        let manifest = |file: &'_ File| file.path.strip_suffix("/Cargo.toml").is_some();
        let files = self.files.iter().filter(|file| manifest(file));
        files.filter_map(|file| Some((file.path.strip_suffix("/Cargo.toml")?, file, file.text.parse().ok()?))).collect()
    }
}

/// Returns `None` for a file that is gone from the working tree. A binary file gets empty text, so that links to it
/// resolve.
fn read_file(root: &Path, name: &str) -> Option<File> {
    use std::os::unix::fs::PermissionsExt;
    let path = root.join(name);
    let mode = std::fs::metadata(&path).ok()?.permissions().mode();
    let text = String::from_utf8(std::fs::read(&path).ok()?).unwrap_or_default();
    Some(File { path: name.to_owned(), text, executable: mode & 0o111 != 0 })
}

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// File, below the workspace's root.
    pub file: String,
    /// Line, from 1.
    pub line: usize,
    /// What is wrong, and what to do.
    pub message: String,
}

impl Finding {
    /// Creates a finding at a line of a file.
    pub fn new(file: &str, line: usize, message: impl Into<String>) -> Self {
        Finding { file: file.to_owned(), line, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.message)
    }
}
