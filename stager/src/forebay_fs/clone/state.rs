//! Files are cloned one after another. Their states before and after that tell whether the clone can mix two saves.

use std::collections::{BTreeMap, HashMap};

use forebay_client::{ClientError, Filesystem};
use forebay_tier::export::is_log;
use forebay_tier::import::Selection;
use forebay_types::{Attr, FileKind, InodeId, Timestamp};

use crate::core::OutputFiles;
use crate::forebay_fs::ROOT;
use crate::forebay_fs::survey::Survey;
use crate::saves::DRAFTS;

/// What tells the contents of a file apart.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    ino: InodeId,
    truncations: u32,
    size_bytes: u64,
    mtime: Timestamp,
}

impl Version {
    fn of(attr: &Attr) -> Self {
        Self { ino: attr.ino, truncations: attr.truncations, size_bytes: attr.size, mtime: attr.mtime }
    }

    /// Whether the file is as it was, or has only grown.
    fn is_kept_in(&self, later: &Self) -> bool {
        self == later
            || (self.size_bytes, later.size_bytes) == (0, 0)
            || ((self.ino, self.truncations) == (later.ino, later.truncations) && self.size_bytes < later.size_bytes)
    }
}

/// The files and symlinks of an output by their paths, without logs.
#[derive(Default)]
pub(super) struct State(BTreeMap<String, Version>);

impl State {
    pub async fn of(fs: &Filesystem, root: InodeId, files: &OutputFiles) -> Result<Self, ClientError> {
        if fs.getattr(root).await?.kind != FileKind::Directory {
            return Ok(Self::default());
        }
        let selection = Selection::parse(&files.include, &files.exclude)?;
        let mut survey = Survey::of(fs, &ROOT, root, &selection, false).await?;
        survey.add_markers("*");
        let found = survey.entries.into_iter().zip(survey.attrs);
        let found = found.filter(|(it, _)| !it.is_directory && selection.takes(&it.path) && !is_log(&it.path));
        Ok(Self(found.map(|(entry, attr)| (entry.path, Version::of(&attr))).collect()))
    }

    /// Returns two files that have changed since, if a clone may have only one of the changes. Growth is no change. With
    /// `is_repeated`, the next copy brings a new file, so that counts only beside a removed one, which it may replace.
    pub fn mixed_with<'a>(&'a self, later: &'a Self, is_repeated: bool) -> Option<[&'a str; 2]> {
        let stays =
            |path: &String| self.0.get(path).zip(later.0.get(path)).is_some_and(|(old, now)| old.is_kept_in(now));
        // A draft that is renamed into place is one change.
        let drafts = forebay_directive::pattern_list(DRAFTS);
        let is_draft = |path: &String| drafts.iter().any(|draft| forebay_directive::pattern_matches(draft, path));
        let mut changed = self.0.keys().chain(later.0.keys()).filter(|path| !stays(path) && !is_draft(path));
        let by_inode: HashMap<InodeId, &Version> = later.0.values().map(|it| (it.ino, it)).collect();
        let is_lost = |old: &Version| by_inode.get(&old.ino).is_none_or(|now| !old.is_kept_in(now));
        let counts = |path: &String| !is_repeated || self.0.get(path).is_some_and(is_lost);
        let one = changed.clone().find(|path| counts(path))?;
        let is_removed = !later.0.contains_key(one);
        Some([one, changed.find(|path| *path != one && (is_removed || counts(path)))?])
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
