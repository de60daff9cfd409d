//! A change to one file: how it is shown and how it is made.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use forebay_program::draft::Draft;

use crate::command::slurm::below;
use crate::generate;

/// Of the added lines of a file, this many are shown. Removed lines are all shown.
const SHOWN_LINES: usize = 40;

/// A file with its present and its wanted content.
pub struct Change {
    path: PathBuf,
    old: Option<String>,
    new: String,
}

/// Returns the content of the image's file `path`, or `None` if there is no such file.
pub fn read(root: &Path, path: &Path) -> anyhow::Result<Option<String>> {
    let path = below(root, path);
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

impl Change {
    /// Returns the change that gives the image's file `path` the content `new`, or `None` if it has that content.
    pub fn of(root: &Path, path: &Path, new: String) -> anyhow::Result<Option<Self>> {
        let old = read(root, path)?;
        if old.as_ref() == Some(&new) {
            return Ok(None);
        }
        // Follow symlinks, so that the file is replaced and not the link to it.
        let named = below(root, path);
        let resolve = |part: &Path| {
            let mut real = part.canonicalize().ok()?;
            real.extend(named.strip_prefix(part).ok()?);
            Some(real)
        };
        match named.ancestors().find_map(resolve) {
            Some(path) if path.starts_with(root) => Ok(Some(Self { path, old, new })),
            _ => bail!("{} leads out of {}; make its symlinks relative", named.display(), root.display()),
        }
    }

    /// Returns the change that keeps `updatedb` out of Forebay, if the image has that program and needs the change.
    pub fn of_updatedb(root: &Path) -> anyhow::Result<Option<Self>> {
        let path = Path::new(generate::UPDATEDB_CONF);
        read(root, path)?.map_or(Ok(None), |text| Self::of(root, path, generate::updatedb_conf(&text)))
    }

    /// Returns a heading, then the lines that go and the lines that come.
    pub fn describe(&self) -> String {
        let mut text = format!("{} {}\n", if self.old.is_some() { "change" } else { "create" }, self.path.display());
        let old = self.old.as_deref().unwrap_or_default();
        text.extend(only_in(old, &self.new).iter().map(|line| format!("  - {line}\n")));
        let added = only_in(&self.new, old);
        text.extend(added.iter().take(SHOWN_LINES).map(|line| format!("  + {line}\n")));
        if added.len() > SHOWN_LINES {
            text += &format!("  and {} more lines, which `forebay-site gen` prints\n", added.len() - SHOWN_LINES);
        }
        text
    }

    /// Replaces the file in one step, with its owner and mode, and keeps the old content beside it.
    pub fn apply(&self) -> anyhow::Result<()> {
        self.write().with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn write(&self) -> io::Result<()> {
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder)?;
        }
        if let Some(old) = &self.old {
            self.replace(&self.path.with_added_extension("forebay-old"), old)?;
        }
        self.replace(&self.path, &self.new)
    }

    fn replace(&self, target: &Path, content: &str) -> io::Result<()> {
        // Every user's `sbatch` reads Slurm's files, whatever root's umask is.
        let mode = if content.starts_with("#!") { 0o755 } else { 0o644 };
        Draft::new(target, content.as_bytes())?.like(&self.path, mode)?.commit()
    }
}

/// Returns the lines of `text` that are not empty and not in `other`.
fn only_in<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    text.lines().filter(|line| !line.is_empty() && !other.lines().any(|known| known == *line)).collect()
}
