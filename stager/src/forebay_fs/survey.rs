//! Lists a checkpoint's directory, with what [`crate::saves`] needs to know of each file.

use std::collections::BTreeMap;

use forebay_client::{ClientError, Filesystem, Listing, unless_gone};
use forebay_tier::export::Doubt;
use forebay_tier::import::Selection;
use forebay_tier::whole::Shown;
use forebay_tier::{link, name};
use forebay_types::{Attr, Cred, FileKind, InodeId};
use forebay_wire::meta::DirEntry;
use futures::{StreamExt, TryStreamExt, stream};

use super::ROOT;
use super::rest::{being_written, evidence, is_abandoned, is_cut};
use crate::saves::{Entry, Flaw};

/// Lookups at a time.
const CONCURRENCY: usize = 32;

/// The state of a tree.
#[derive(Default, Debug)]
pub(super) struct Survey {
    pub files: u64,
    pub bytes: u64,
    /// Whether a link is absolute or leaves the tree.
    pub has_outer_link: bool,
    pub entries: Vec<Entry>,
    /// Those of the entries.
    pub attrs: Vec<Attr>,
    /// Each symlink, with the index of its directory.
    links: Vec<(String, usize, Attr)>,
}

impl Survey {
    /// With `may_write`, also finds the files that are open for writing.
    pub async fn of(
        fs: &Filesystem,
        user: &Cred,
        root: InodeId,
        selection: &Selection,
        may_write: bool,
    ) -> Result<Self, ClientError> {
        let (mut survey, mut pending) = (Self::default(), vec![0]);
        survey.add(String::new(), 0, fs.getattr(root).await?);
        while let Some(parent) = pending.pop() {
            let (dir, above) = (survey.attrs[parent].ino, survey.entries[parent].path.clone());
            let mut pages = fs.tree().as_user(user).pages(Listing::names(dir));
            while let Some(page) = unless_gone(pages.try_next().await)?.flatten() {
                let look = |DirEntry { name, .. }| async move {
                    Ok::<_, ClientError>(unless_gone(fs.lookup(user, dir, &name).await)?.map(|attr| (name, attr)))
                };
                let found: Vec<_> = stream::iter(page).map(look).buffered(CONCURRENCY).try_collect().await?;
                let mut files = BTreeMap::<_, BTreeMap<InodeId, usize>>::new();
                for (entry, attr) in found.into_iter().flatten() {
                    let path = name::join(&above, &String::from_utf8_lossy(&entry));
                    match attr.kind {
                        FileKind::Directory if selection.enters(&path) => pending.push(survey.add(path, parent, attr)),
                        FileKind::Regular if selection.takes(&path) => {
                            files.entry(attr.ino.shard()).or_default().insert(attr.ino, survey.add(path, parent, attr));
                        }
                        FileKind::Symlink => {
                            let target = unless_gone(fs.readlink(&ROOT, attr.ino).await)?.unwrap_or_default();
                            survey.has_outer_link |= link::lexical(&path, &String::from_utf8_lossy(&target)).is_none();
                            survey.links.push((path, parent, attr));
                        }
                        _ => {}
                    }
                }
                for (shard, files) in files.into_iter().filter(|_| may_write) {
                    let open = being_written(fs, shard, files.keys().copied().collect()).await?;
                    for at in open.iter().filter_map(|ino| files.get(ino)) {
                        survey.entries[*at].flaw = Some(Flaw::Open);
                    }
                }
            }
        }
        Ok(survey)
    }

    fn add(&mut self, path: String, parent: usize, attr: Attr) -> usize {
        let Attr { btime, mtime, ctime, size: size_bytes, .. } = attr;
        let (is_directory, is_rewritten) = (attr.kind == FileKind::Directory, attr.truncations > 0);
        if !is_directory {
            (self.files, self.bytes) = (self.files + 1, self.bytes.saturating_add(attr.size));
        }
        self.entries.push(Entry {
            path,
            parent,
            is_directory,
            btime,
            mtime,
            ctime,
            is_rewritten,
            is_rewritten_twice: attr.truncations > 1,
            size_bytes,
            ..Entry::default()
        });
        self.attrs.push(attr);
        self.entries.len() - 1
    }

    /// Adds the symlinks that match a user's `marker=` to the entries.
    pub fn add_markers(&mut self, marker: &str) {
        let patterns = forebay_directive::pattern_list(marker);
        for (path, parent, attr) in std::mem::take(&mut self.links) {
            if patterns.iter().any(|pattern| forebay_directive::pattern_matches(pattern, &path)) {
                self.add(path, parent, attr);
            }
        }
    }

    /// Finds the files' other flaws.
    pub async fn inspect(&mut self, fs: &Filesystem) -> Result<(), ClientError> {
        for (entry, attr) in self.entries.iter_mut().zip(&self.attrs) {
            if !entry.is_directory {
                entry.flaw = unless_gone(flaw_of(fs, entry, attr).await)?.flatten().or(entry.flaw);
            }
        }
        Ok(())
    }
}

async fn flaw_of(fs: &Filesystem, entry: &mut Entry, file: &Attr) -> Result<Option<Flaw>, ClientError> {
    if is_cut(fs, file).await? || fs.is_incomplete(file).await? {
        return Ok(Some(Flaw::Short));
    }
    let (doubt, shown) = evidence(fs, &entry.path, file, file.ino).await?;
    (entry.doubt, entry.shown) = (if shown == Shown::Unended { Some(Doubt::Failed) } else { doubt }, shown);
    if doubt.is_some() {
        // The node's mark is no change by the program.
        entry.ctime = entry.mtime;
    }
    Ok(match shown {
        Shown::Cut => Some(Flaw::Short),
        Shown::End => None,
        Shown::Unended | Shown::Likely | Shown::Nothing => is_abandoned(fs, file).await?.then_some(Flaw::Abandoned),
    })
}
