//! Decides what the symlinks of a source become.
//!
//! | The link leads to | Result |
//! |---|---|
//! | something that is staged | a link to it |
//! | a file or directory of the tier that is not staged | the target, under the link's name |
//! | nothing, out of the tier, or to something that the user may not read | the link as it is, which is reported |
//!
//! A target is read as the user, and only where the site's access rules let the user stage from. A link that is kept is
//! resolved by the job's kernel with the user's own rights, so neither form gives access to anything new.

use forebay_object::ObjectMeta;
use forebay_tier::exports::{Directory, Link};
use forebay_tier::{link, name};
use forebay_wire::tier::{LeftOutReason, TierError};
use futures::future::{FutureExt, join_all};
use futures::stream::StreamExt;

use super::{Scan, SourceLink, Tree, manifests, single};

/// Links that are resolved concurrently.
const CONCURRENCY: usize = 32;
/// Maximum length of a link's text, in bytes, as in Linux.
const TARGET_MAX_BYTES: usize = 4095;

/// What a link leads to.
enum Target {
    File(ObjectMeta),
    /// The key of a directory.
    Directory(String),
}

/// A link, and where it is.
struct Placed {
    key: String,
    path: String,
    link: Link,
    /// The staged path that its text names, unless the text leaves the link's tree.
    named: Option<String>,
}

impl Scan<'_> {
    /// Returns the key to scan for a source, which differs if the source is a symlink or leads through one. Also reads
    /// the manifests above it.
    pub(super) async fn enter(&mut self, source: &str) -> Result<String, TierError> {
        let tier = self.request.tier;
        (self.exports, self.unfinished) = manifests::above(self.request, source).await?;
        let recorded = self.exports.links.remove(source);
        let key = match (tier.directory(), recorded) {
            _ if self.request.filter.links.is_none() => None,
            (Some(directory), _) => directory.resolve(source).await?,
            (None, Some(link)) if single(tier, source).await?.is_none() => recorded_target(source, &link),
            (None, _) => None,
        };
        let Some(key) = key.filter(|key| key != source && self.may_follow(key)) else { return Ok(source.to_owned()) };
        (self.exports, self.unfinished) = manifests::above(self.request, &key).await?;
        Ok(key)
    }

    /// Takes the links of a tree, by their keys.
    pub(super) async fn links(&mut self, tree: &Tree, mut links: Vec<(String, Link)>) -> Result<(), TierError> {
        // The first link to a directory gets the copy, in every scan.
        links.sort_by(|a, b| a.0.cmp(&b.0));
        let mut unresolved = Vec::new();
        for (key, link) in links {
            let (Some(below), Some(path)) = (name::below(&tree.key, &key), tree.path_of(&key)) else { continue };
            let named = str::from_utf8(&link.target).ok().and_then(|target| link::lexical(below, target));
            let named = named.map(|named| name::join(&tree.path, &named));
            unresolved.extend(self.triage(Placed { key, path, link, named }));
        }
        for batch in unresolved.chunks(CONCURRENCY) {
            let mut resolving = Vec::new();
            for placed in batch {
                resolving.push(self.resolve(placed).boxed());
            }
            let targets = join_all(resolving).await;
            for (placed, target) in batch.iter().zip(targets) {
                (self.request.step)()?;
                match target? {
                    Some(Target::File(object)) => self.link_to_file(placed, object).await,
                    Some(Target::Directory(key)) => self.link_to_directory(placed, key),
                    None => self.keep_unresolved(placed),
                }
            }
        }
        self.release("").await;
        Ok(())
    }

    /// Settles a link by its text if that is possible, and returns it otherwise.
    fn triage(&mut self, placed: Placed) -> Option<Placed> {
        let Placed { key, path, link, named } = &placed;
        self.contents.note_seen(path);
        let is_taken = self.selection.takes(path);
        if self.selection.excludes(path) || !(is_taken || self.selection.enters(path)) {
            self.contents.leave_out(LeftOutReason::Excluded, path);
            return None;
        }
        let url = self.request.tier.url(key);
        let is_valid = (1..=TARGET_MAX_BYTES).contains(&link.target.len()) && !link.target.contains(&0);
        let invalid =
            || TierError::BadName { url: url.clone(), reason: "its manifest gives it no valid target".into() };
        if let Some(error) = name::components(path, &url).err().or_else(|| (!is_valid).then(invalid)) {
            self.contents.refuse(path, error);
            return None;
        }
        if is_taken && named.as_ref().is_some_and(|named| self.selection.takes(named) && self.selection.enters(named)) {
            self.keep(&placed, None);
            return None;
        }
        Some(placed)
    }

    /// Finds what a link leads to. Returns `None` if that is nothing that the scan may take.
    async fn resolve(&self, placed: &Placed) -> Result<Option<Target>, TierError> {
        let (tier, user) = (self.request.tier, self.request.user);
        let key = match tier.directory() {
            Some(directory) if !placed.link.is_recorded => directory.resolve(&placed.key).await?,
            _ => recorded_target(&placed.key, &placed.link),
        };
        let Some(key) = key.filter(|key| self.staged_as(key).next().is_some() || self.may_follow(key)) else {
            return Ok(None);
        };
        let found = async {
            if let Some(user) = user {
                tier.check_access(user, &key, false).await?;
            }
            if let Some(object) = single(tier, &key).await? {
                return Ok(Some(Target::File(object)));
            }
            let is_directory = match tier.directory() {
                Some(directory) => directory.entries(&key, None).next().await.transpose().map(|_| true)?,
                None => tier.list(&key, user).next().await.transpose()?.is_some(),
            };
            Ok::<_, TierError>(is_directory.then(|| Target::Directory(key.clone())))
        };
        match found.await {
            Err(error) if !error.is_transient() => Ok(None),
            found => found,
        }
    }

    /// Whether the site lets the user stage from `key`.
    fn may_follow(&self, key: &str) -> bool {
        let url = self.request.tier.url(key);
        let is_plain = key.is_empty() || name::components(key, &url).is_ok();
        is_plain && !name::is_evicted(key) && self.request.filter.links.as_ref().is_some_and(|scope| scope.allows(&url))
    }

    /// Returns the paths that `key` has in the trees that contain it.
    fn staged_as<'s>(&'s self, key: &'s str) -> impl Iterator<Item = String> {
        name::with_parents(key).chain([""]).filter_map(move |above| {
            let below = if above == key { "" } else { name::below(above, key)? };
            Some(name::join(self.staged.get(above)?, below))
        })
    }

    async fn link_to_file(&mut self, placed: &Placed, object: ObjectMeta) {
        if !self.selects(&placed.path) {
            return;
        }
        let staged = self.staged_as(&object.key).find(|path| self.selection.takes(path));
        match staged {
            Some(path) => self.keep(placed, Some(path)),
            None => self.file(object, placed.path.clone()).await,
        }
    }

    fn link_to_directory(&mut self, placed: &Placed, key: String) {
        if !self.selection.enters(&placed.path) {
            return self.contents.leave_out(LeftOutReason::Excluded, &placed.path);
        }
        let staged = self.staged_as(&key).find(|path| self.selection.enters(path));
        if staged.is_some() {
            return self.keep(placed, staged);
        }
        // A directory above the source would bring the source with it, and everything beside it.
        if name::within(&key, &self.source) {
            return self.keep_unresolved(placed);
        }
        self.directory(&key, placed.path.clone(), Directory { is_listed: true, ..Directory::default() });
        self.staged.insert(key.clone(), placed.path.clone());
        self.waiting.push_back(Tree { key, path: placed.path.clone() });
    }

    fn keep_unresolved(&mut self, placed: &Placed) {
        if !self.selects(&placed.path) {
            return;
        }
        if placed.named.is_none() {
            self.contents.leave_out(LeftOutReason::LinkTarget, &placed.path);
        }
        self.keep(placed, None);
    }

    /// Stages a link. Its text is rewritten if it would not lead to the staged path `to`.
    fn keep(&mut self, placed: &Placed, to: Option<String>) {
        let target = match to.filter(|to| Some(to) != placed.named.as_ref()) {
            Some(to) => link::relative(&placed.path, &to).into_bytes(),
            None => placed.link.target.clone(),
        };
        self.contents.add_link(SourceLink { path: placed.path.clone(), target, mtime: placed.link.mtime });
    }
}

/// Returns the key that the link at `key` names, without looking at the tier.
fn recorded_target(key: &str, link: &Link) -> Option<String> {
    link.resolves_to.clone().or_else(|| link::lexical(key, str::from_utf8(&link.target).ok()?))
}
