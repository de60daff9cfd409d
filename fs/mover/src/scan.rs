//! Lists a source and decides what each entry becomes. A probe and an import run the same scan, so they agree on the
//! counts, the version and what is left out.
//!
//! Files are passed on as they are found. Directories and symlinks are returned at the end. [`manifests`] reads what
//! earlier exports recorded, [`links`] decides which symlinks are followed, and [`contents`] keeps the result.
//!
//! An entry that the patterns select and that cannot be staged fails the scan, after all others have been passed on.

mod contents;
mod links;
mod manifests;

use std::collections::{HashMap, VecDeque};

use forebay_object::file::Entry;
use forebay_object::{ObjectMeta, Tier};
use forebay_tier::clash::Clashes;
use forebay_tier::exports::{Directory, Exports, Link, MANIFEST, is_manifest_name};
use forebay_tier::import::Selection;
use forebay_tier::{metadata, name};
use forebay_wire::tier::{LeftOutReason, LinkScope, TierError, TierUser};
use futures::stream::{self, BoxStream, StreamExt};

pub(crate) use self::contents::{Contents, SourceFile, SourceLink};
use super::spread::Queue;

/// A listing of up to this many objects is kept in memory while its manifests are read. A longer one is repeated.
const BUFFERED_MAX: usize = 20_000;

/// Which part of a source is taken.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Filter {
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    /// Where symlinks may be followed to; `None` for nowhere outside the source.
    pub links: Option<LinkScope>,
}

/// The settings of a scan.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    /// A handle that acts as `user`.
    pub tier: &'a Tier,
    pub user: Option<&'a TierUser>,
    pub filter: &'a Filter,
    /// Takes the files of an import.
    pub queue: Option<&'a Queue<SourceFile>>,
    /// Whether an archived object is an error.
    pub needs_data: bool,
    /// Called for each entry that is examined. The scan ends if it fails.
    pub step: &'a (dyn Fn() -> Result<(), TierError> + Sync),
}

/// A directory of the tier that is listed: the source, or the target of one of its symlinks.
struct Tree {
    key: String,
    /// Where it is staged.
    path: String,
}

impl Tree {
    fn path_of(&self, key: &str) -> Option<String> {
        let below = name::below(&self.key, key)?;
        Some(if self.path.is_empty() { below.to_owned() } else { format!("{}/{below}", self.path) })
    }
}

/// A scan in progress.
struct Scan<'a> {
    request: Request<'a>,
    selection: Selection,
    contents: Contents,
    /// What the manifests of the current tree say.
    exports: Exports,
    /// The other users who have an unfinished delivery above the current tree, each with the error for their files.
    unfinished: Vec<(u32, TierError)>,
    /// The key and the path of a manifest in the current tree that the user cannot read.
    private: Option<(String, String)>,
    clashes: Clashes<SourceFile>,
    /// The key of the source's directory.
    source: String,
    /// The path of each tree, by its key.
    staged: HashMap<String, String>,
    waiting: VecDeque<Tree>,
}

/// Scans the objects below a prefix, or the one object that it names.
pub(crate) async fn run(request: Request<'_>, prefix: &str) -> Result<Contents, TierError> {
    let Request { tier, user, filter, .. } = request;
    let mut scan = Scan {
        request,
        selection: Selection::parse(&filter.include, &filter.exclude)?,
        contents: Contents::new(filter),
        exports: Exports::default(),
        unfinished: Vec::new(),
        private: None,
        clashes: Clashes::default(),
        source: String::new(),
        staged: HashMap::new(),
        waiting: VecDeque::new(),
    };
    let key = scan.enter(name::trim(prefix)).await?;
    if let Some(user) = user {
        tier.check_access(user, &key, false).await?;
    }
    let lacking = || {
        let reason = format!("{}: the last delivery there lacks it (exclude={MANIFEST} takes it)", tier.url(&key));
        TierError::Invalid { reason }
    };
    if !prefix.ends_with('/')
        && let Some(object) = single(tier, &key).await?
        && !marks_directory(tier, &object, user).await?
    {
        // A single object is taken whatever the patterns are.
        scan.check(&object)?;
        scan.need_delivered(&object)?;
        if scan.is_earlier(&object) {
            return Err(lacking());
        }
        let file = scan.source_file(object, name::split(prefix).1.to_owned());
        scan.contents.single(&file.path);
        scan.emit(file).await;
        return Ok(scan.contents);
    }
    scan.source.clone_from(&key);
    scan.staged.insert(key.clone(), String::new());
    let is_left_over = scan.exports.has_only_leftovers() && !filter.ignores_deliveries();
    scan.tree(&Tree { key: key.clone(), path: String::new() }).await?;
    while let Some(tree) = scan.waiting.pop_front() {
        (scan.exports, scan.unfinished) = manifests::above(request, &tree.key).await?;
        scan.tree(&tree).await?;
    }
    if is_left_over && scan.contents.is_empty() { Err(lacking()) } else { scan.contents.finish() }
}

/// Returns the single object that `prefix` names, or `None` if it can only be a directory.
pub(crate) async fn single(tier: &Tier, prefix: &str) -> Result<Option<ObjectMeta>, TierError> {
    if prefix.is_empty() || prefix.ends_with('/') || name::is_evicted(prefix) {
        return Ok(None);
    }
    match tier.head(prefix).await {
        Ok(object) => Ok(Some(object)),
        // A directory is not an object, and the backends report that with different errors.
        Err(TierError::Missing { .. } | TierError::BadName { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether an object is empty and has objects below its key. Hadoop and Azure mark directories in this way.
async fn marks_directory(tier: &Tier, object: &ObjectMeta, user: Option<&TierUser>) -> Result<bool, TierError> {
    if object.size_bytes > 0 || !tier.is_object_store() {
        return Ok(false);
    }
    match tier.list(&object.key, user).next().await {
        None | Some(Err(TierError::Missing { .. })) => Ok(false),
        Some(first) => first.map(|_| true),
    }
}

impl Scan<'_> {
    async fn tree(&mut self, tree: &Tree) -> Result<(), TierError> {
        let mut entries = match self.request.tier.directory() {
            Some(directory) => directory.entries(&tree.key, Some(is_manifest_name)),
            None => self.objects(tree).await?,
        };
        let mut links = Vec::new();
        while let Some(entry) = entries.next().await {
            (self.request.step)()?;
            self.entry(tree, entry?, &mut links).await?;
        }
        self.release("").await;
        self.refuse_missing(tree);
        for (key, directory) in std::mem::take(&mut self.exports.directories) {
            if let Some(path) = tree.path_of(&key) {
                self.directory(&key, path, directory);
            }
        }
        links.extend(std::mem::take(&mut self.exports.links));
        self.links(tree, links).await
    }

    /// Reads the manifests of a tree in an object store, and returns the objects that are still to be examined. A
    /// listing has a manifest after some of the files that it describes, so it must be seen to its end first.
    async fn objects(&mut self, tree: &Tree) -> Result<BoxStream<'static, Result<Entry, TierError>>, TierError> {
        let Request { tier, user, filter, queue, step, .. } = self.request;
        // Most sources have no manifest, and a probe can undo its work, so it needs only one listing for them.
        let is_eager = queue.is_none() && tree.path.is_empty();
        let (mut found, mut buffered, mut count) = (Vec::new(), Vec::new(), 0);
        let mut listing = tier.list(&tree.key, user);
        while let Some(object) = listing.next().await {
            step()?;
            let object = object?;
            count += 1;
            if is_manifest_name(&object.key) {
                found.push(object);
                continue;
            }
            if buffered.len() <= BUFFERED_MAX {
                buffered.push(object.clone());
            }
            if is_eager && found.is_empty() {
                self.object(tree, object).await?;
            }
        }
        // An object store has no directories, so a prefix without objects exists only if a manifest says so.
        if count == 0 && self.exports.links.is_empty() && self.exports.directories.is_empty() {
            return Err(TierError::Missing { url: tier.url(&tree.key) });
        }
        if is_eager {
            if found.is_empty() {
                return Ok(stream::empty().boxed());
            }
            (self.contents, self.clashes) = (Contents::new(filter), Clashes::default());
        }
        self.manifests(tree, found).await?;
        let rest = match buffered.len() <= BUFFERED_MAX {
            true => stream::iter(buffered).map(Ok).boxed(),
            false => tier.list(&tree.key, user),
        };
        let wanted = |found: Result<ObjectMeta, TierError>| {
            let is_read = found.as_ref().is_ok_and(|object| is_manifest_name(&object.key));
            std::future::ready((!is_read).then(|| found.map(Entry::Object)))
        };
        Ok(rest.filter_map(wanted).boxed())
    }

    async fn entry(&mut self, tree: &Tree, entry: Entry, links: &mut Vec<(String, Link)>) -> Result<(), TierError> {
        let follows_deliveries = !self.request.filter.ignores_deliveries();
        match entry {
            Entry::Object(object) if is_manifest_name(&object.key) => self.manifests(tree, vec![object]).await?,
            Entry::Object(object) => self.object(tree, object).await?,
            Entry::Directory { key, mode, mtime, uid } => {
                self.exports.supersede(&key, true);
                self.exports.directories.remove(&key);
                if let Some(path) = tree.path_of(&key) {
                    let is_listed =
                        !(follows_deliveries && self.exports.is_earlier_name(&format!("{key}/"), uid, mtime));
                    self.directory(&key, path, Directory { is_listed, mode: Some(mode), mtime: Some(mtime) });
                }
            }
            Entry::Symlink { key, target, mtime, uid } => {
                self.exports.supersede(&key, false);
                if !(follows_deliveries && self.exports.is_earlier_name(&key, uid, mtime)) {
                    links.push((key, Link { target, is_recorded: false, resolves_to: None, mtime: Some(mtime) }));
                } else if let Some(path) = tree.path_of(&key).filter(|path| self.selects(path)) {
                    self.contents.leave_out(LeftOutReason::Earlier, &path);
                }
            }
            Entry::Special(key) => {
                self.exports.unseen.remove(&key);
                if let Some(path) = tree.path_of(&key).filter(|path| self.selects(path)) {
                    self.contents.leave_out(LeftOutReason::Special, &path);
                }
            }
            Entry::Unusable { key, is_directory, error } => {
                // Nor is anything below it missing.
                self.exports.supersede(&key, false);
                if let Some(path) = tree.path_of(&key) {
                    if is_directory || !is_manifest_name(&key) || self.exports.lists(&key) {
                        self.unusable(path, is_directory, error);
                    } else {
                        self.contents.leave_out(LeftOutReason::Manifest, &path);
                        if self.selection.enters(name::split(&path).0) {
                            self.private_manifest(&key, path).await?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn unusable(&mut self, path: String, is_directory: bool, error: TierError) {
        if is_directory {
            let shown = format!("{path}/");
            self.contents.note_seen(&shown);
            match self.selection.enters(&path) {
                true => self.contents.refuse(&shown, error),
                false => self.contents.leave_out(LeftOutReason::Excluded, &shown),
            }
        } else if self.selects(&path) {
            self.contents.refuse(&path, error);
        }
    }

    async fn object(&mut self, tree: &Tree, object: ObjectMeta) -> Result<(), TierError> {
        let Some(path) = tree.path_of(&object.key) else { return Ok(()) };
        self.exports.supersede(name::trim(&object.key), object.is_directory());
        if object.is_directory() {
            self.directory_marker(&object, path).await;
        } else if self.is_marker(&object).await? {
            self.contents.leave_out(LeftOutReason::Manifest, &path);
        } else if self.selects(&path) {
            self.need_delivered(&object)?;
            self.file(object, path).await;
        }
        Ok(())
    }

    /// Takes a selected object.
    async fn file(&mut self, object: ObjectMeta, path: String) {
        if self.is_earlier(&object) {
            return self.contents.leave_out(LeftOutReason::Earlier, &path);
        }
        let usable = name::components(&path, &self.request.tier.url(&object.key)).and_then(|_| self.check(&object));
        if let Err(error) = usable {
            return self.contents.refuse(&path, error);
        }
        self.release(&path).await;
        let file = self.source_file(object, path.clone());
        self.clashes.hold(path, file);
    }

    /// Takes a key that ends in `/`.
    async fn directory_marker(&mut self, object: &ObjectMeta, path: String) {
        if object.size_bytes > 0 {
            // The second slash gives it a pattern that does not match what is in the directory.
            let path = format!("{path}/");
            if self.selects(&path) {
                let (url, reason) = (self.request.tier.url(&object.key), "it has data, and its key ends in '/'".into());
                self.contents.refuse(&path, TierError::BadName { url, reason });
            }
        } else if let Some(directory) = path.strip_suffix('/') {
            if self.selection.takes(&path) {
                self.release(&path).await;
            }
            self.directory(&object.key, directory.to_owned(), Directory { is_listed: true, ..Directory::default() });
        }
    }

    fn directory(&mut self, key: &str, path: String, mut directory: Directory) {
        self.contents.note_seen(&format!("{path}/"));
        directory.is_listed &= self.selection.takes_directory(&path);
        match name::components(&path, &self.request.tier.url(key)).err() {
            Some(error) if directory.is_listed => self.contents.refuse(&format!("{path}/"), error),
            None if directory.is_listed || self.selection.enters(&path) => self.contents.add_directory(path, directory),
            _ => {}
        }
    }

    /// Whether the patterns select a file. Counts it as left out if they do not.
    fn selects(&mut self, path: &str) -> bool {
        self.contents.note_seen(path);
        let is_taken = self.selection.takes(path);
        if !is_taken {
            self.contents.leave_out(LeftOutReason::Excluded, path);
        }
        is_taken
    }

    fn check(&self, object: &ObjectMeta) -> Result<(), TierError> {
        let tier = self.request.tier;
        self.need_whole(object)?;
        if self.request.needs_data { tier.check_readable(object) } else { tier.check_key(&object.key) }
    }

    fn source_file(&self, object: ObjectMeta, path: String) -> SourceFile {
        let recorded = self.exports.file(&object.key, &object.etag);
        let mode = recorded.map(|(mode, _)| mode).or_else(|| metadata::mode(&object.metadata));
        let mode = mode.map(|mode| mode & object.mode_limit());
        let mtime = recorded.map(|(_, mtime)| mtime).or_else(|| metadata::mtime(&object.metadata));
        let (etag, blake3) = (object.source_etag(), self.exports.blake3(&object.key, &object.etag));
        let in_copy = || self.exports.blake3_in_copy(&object.key, &object.etag, object.size_bytes);
        let blake3 = blake3.or_else(|| in_copy().filter(|_| !self.request.filter.ignores_deliveries()));
        let blocks = blake3.as_ref().map(|blake3| self.exports.blocks(blake3)).unwrap_or_default();
        let ObjectMeta { key, size_bytes, .. } = object;
        SourceFile { path, key, etag, size_bytes, mode, mtime: mtime.unwrap_or(object.mtime), blake3, blocks }
    }

    /// Passes on the files that are known not to be directories too, now that the listing is at `path`.
    async fn release(&mut self, path: &str) {
        while let Some((file, is_prefix)) = self.clashes.release(path) {
            if !is_prefix {
                self.emit(file).await;
            } else if file.size_bytes == 0 {
                // Hadoop and Azure's hierarchical namespace mark directories in this way.
                self.contents.add_directory(file.path, Directory { is_listed: true, ..Directory::default() });
            } else {
                let (url, reason) = (self.request.tier.url(&file.key), "it is a file and a directory at once".into());
                self.contents.refuse(&file.path, TierError::BadName { url, reason });
            }
        }
    }

    async fn emit(&mut self, file: SourceFile) {
        self.contents.add_file(&file);
        if let Some(queue) = self.request.queue {
            queue.push(file).await;
        }
    }
}
