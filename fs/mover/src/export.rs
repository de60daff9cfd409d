//! Export: files are copied to plain objects, each is verified, then the manifest is written, and last the marker.
//!
//! `source` finds what has to be copied, `upload` copies a file, `parts` spreads a large one over the hosts, `outline`
//! handles directories and symlinks, `turns` waits for other exports, and `commit` chooses the destination and writes
//! manifest and marker. An export succeeds only if every selected file was copied, because the stager then removes the
//! job's scratch.

mod commit;
mod nested;
mod open_files;
mod outline;
mod overwrite;
pub(crate) mod parts;
pub(crate) mod source;
pub(crate) mod turns;
mod unfinished;
pub(crate) mod upload;

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

use forebay_object::{ObjectMeta, PutMode, Tier};
use forebay_tier::export::{Digest, Keys, READ_BACK_MAX_BYTES, set_aside};
use forebay_tier::import::Selection;
use forebay_tier::manifest::{Attributes, Author, FileEntries, FileEntry, Manifest, SymlinkEntry};
use forebay_tier::name;
use forebay_types::{Attr, ByteRange, Cred, FileKind, InodeId, TierId};
use forebay_wire::level::Level;
use forebay_wire::tier::{Conflict, Delivery, ExportClaim, LeftOutReason, TierError, TierUser};

use self::commit::Destination;
use self::outline::{Node, NodeKind, Outline};
use self::source::{Item, Source, View};
use self::upload::{Upload, UploadFile, Uploaded};
use super::evict::OwnSession;
use super::spread::{self, Queue};
use super::task::Work;
use super::{identity, lock, walk};

/// The most bytes of holes in an exported file. Each is written and hashed as a zero.
const HOLES_MAX_BYTES: u64 = 1 << 40;

/// The destination and options of an export. The fields are those of [`Delivery`].
pub(crate) struct ExportTarget {
    pub tier: TierId,
    pub prefix: String,
    pub as_user: Option<TierUser>,
    pub conflict: Conflict,
    pub manifest: String,
    pub marker: String,
    pub label: String,
    pub id: String,
    /// Empty if the export has no alternative names to fall back on.
    pub tag: String,
    pub series: Series,
}

/// How an export is related to others of the same files.
pub(crate) enum Series {
    Single,
    /// Later ones replace it.
    Copy,
    /// It follows a checkpoint's generation with this prefix and these files, which the store can copy.
    Generation(String, HashMap<String, FileEntry>),
}

impl ExportTarget {
    fn author(&self) -> Author {
        Author { label: self.label.clone(), id: self.id.clone() }
    }

    /// The number in the names of the export's temporary files. It is the same when the export is repeated.
    fn writer(&self) -> Option<u64> {
        let (mut digest, uid) = (Digest::default(), self.as_user.as_ref().map(|user| user.uid));
        digest.update(format!("{uid:?} {:?} {:?}", self.id, self.prefix).as_bytes());
        u64::from_str_radix(&digest.text()[..16], 16).ok()
    }

    /// Whether it is an output of a job. The stager has seen to that job's nodes, and its user may accept what one lacks.
    fn is_of_job(&self) -> bool {
        !self.id.is_empty() && !self.id.starts_with("workspace ")
    }

    /// Returns the path of a result below the destination.
    fn place(&self, path: &str) -> String {
        set_aside(path, [&self.manifest, &self.marker])
    }
}

/// An export in progress.
struct Export<'a> {
    work: &'a Work,
    tier: &'a Tier,
    to: &'a ExportTarget,
    keys: &'a Keys,
    outline: Mutex<Outline>,
    /// The keys of the objects that the files were imported from and still equal.
    unchanged: Mutex<HashSet<String>>,
    /// The keys of the objects that an earlier copy of this output wrote, and whose files have changed since.
    outdated: Mutex<HashSet<String>>,
    /// For [`Manifest::open`].
    open: Mutex<Vec<String>>,
    /// The permission bits of those who may read every file, and so the manifest with its names and hashes.
    readers: AtomicU16,
}

fn cred_of(user: Option<&TierUser>) -> Cred {
    user.map_or(Cred::ROOT, |user| Cred::of_user(user.uid, user.gid, user.groups.iter().copied()))
}

/// Exports a file, or everything below a directory. Links are recorded and not followed.
pub(crate) async fn run(work: &Work, root: InodeId, to: ExportTarget) -> Result<(), TierError> {
    let source = Source::at(work, cred_of(to.as_user.as_ref()), root).await?;
    if source.kind() != FileKind::Directory && name::trim(&to.prefix).is_empty() {
        return Err(TierError::Invalid { reason: "an export of a file needs a prefix: it is the object's key".into() });
    }
    export(work, &source, "", &to).await
}

/// Exports an output of a job, or a path that an administrator has named.
pub(crate) async fn deliver(work: &Work, delivery: Delivery, is_copy: bool) -> Result<(), TierError> {
    let path = delivery.path.clone();
    let (source, to) = open(work, delivery, if is_copy { Series::Copy } else { Series::Single }).await?;
    export(work, &source, &path, &to).await
}

/// Finds a delivery's source.
pub(crate) async fn open(
    work: &Work,
    delivery: Delivery,
    series: Series,
) -> Result<(Source<'_>, ExportTarget), TierError> {
    let selection = Selection::parse(&delivery.include, &delivery.exclude)?;
    let Delivery { view, view_path, path, tier, prefix, as_user, conflict, manifest, marker, label, id, tag, .. } =
        delivery;
    let cred = cred_of(Some(&as_user));
    let to = ExportTarget { tier, prefix, as_user: Some(as_user), conflict, manifest, marker, label, id, tag, series };
    let source = match view_path.is_empty() {
        true => Source::at(work, cred, view).await?.of_data(&path)?,
        false => Source::in_view(work, cred, View { ino: view, path: view_path }, &path).await?,
    };
    Ok((source.selecting(selection), to))
}

/// `path` names the source in messages. Its last component is what a single file is called in a destination directory.
pub(crate) async fn export(work: &Work, source: &Source<'_>, path: &str, to: &ExportTarget) -> Result<(), TierError> {
    let tier = work.retry(|| work.tier(to.tier)).await?.as_user(to.as_user.as_ref()).as_writer(to.writer());
    work.retry(|| identity::need_mounted(&work.stores, to.tier)).await?;
    let source = &match tier.directory() {
        Some(directory) => {
            let place = name::trim(&to.prefix);
            // A version lies beside its destination.
            let place = if to.conflict == Conflict::Version { name::split(place).0 } else { place };
            let shared = work.retry(|| directory.clone().shared_bits(place)).await?;
            Box::pin(source.as_reachable(path, shared)).await?
        }
        None => source.clone(),
    };
    let destination = Destination::choose(work, &tier, to, source, &to.place(name::split(path).1)).await?;
    let keys = &destination.keys;
    let slash = if source.kind() == FileKind::Directory { "/" } else { "" };
    let url = format!("{}{slash}", tier.url(&keys.file("")).trim_end_matches('/'));
    work.task.set_destination(url.clone());
    let overwrites = to.conflict == Conflict::Overwrite;
    // The stager orders the outputs of jobs itself, but only by the URLs that it has been given.
    let claim = |path: String| ExportClaim { is_job_output: !to.id.is_empty() && path == url, url: path, overwrites };
    let mut claims = vec![claim(url.clone())];
    // Hosts of the previous release claim the URL as it was given.
    if let Some(directory) = tier.as_user(None).directory().filter(|_| work.stores.cluster().level() >= Level::NEWEST) {
        let key = &keys.file("");
        let urls = work.retry(|| directory.clone().real_urls(key)).await?;
        claims = urls.into_iter().map(|url| claim(url + slash)).collect();
    }
    Box::pin(turns::wait(work, &url, claims, to.tag == Delivery::COMMAND_TAG)).await?;
    let mut survey = Box::pin(source.survey()).await?;
    if !to.is_of_job() {
        let (shown, inodes) = (if path.is_empty() { "the source" } else { path }, &survey.inodes);
        let wait = |fs: forebay_client::Filesystem| async move { Box::pin(fs.await_unsent(shown, inodes, None)).await };
        let has_waited = work.retry_on_fs(shown, wait).await?;
        if has_waited {
            survey = Box::pin(source.survey()).await?;
        }
    }
    let (largest_bytes, groups) = (survey.largest_bytes.unwrap_or(0), std::mem::take(&mut survey.groups));
    let (outline, unchanged, outdated, open) = Default::default();
    let export = &Export { work, tier: &tier, to, keys, outline, unchanged, outdated, open, readers: 0o044.into() };
    let may_follow = matches!(to.series, Series::Copy) && to.conflict == Conflict::Fail;
    let own = if may_follow { Box::pin(export.own_objects(source, &destination)).await? } else { HashMap::new() };
    // Checked before anything is written, so that an earlier job's results are not mixed with a part of this job's.
    let mut taken = destination.files_of_another().await?;
    taken.retain(|path| !own.contains_key(&keys.beside(path)));
    if !taken.is_empty() {
        source.each(&|path, item| Box::pin(export.check_free(&taken, path, item))).await?;
    }
    let files = Mutex::new(FileEntries::default());
    // Ends with the export.
    let session = OwnSession::default();
    let mut replaced: Vec<String> = own.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect();
    if overwrites {
        replaced = export.prepare_overwrite(source, &session).await?;
    } else if !replaced.is_empty() {
        crate::replaced::save_needed(work, &session, to.tier, &replaced).await?;
        lock(&export.outdated).extend(replaced.iter().cloned());
    }
    let earlier = destination.earlier_copy().await?;
    if let Some(earlier) = &earlier {
        export.prepare_update(source, earlier, &session).await?;
    }
    let before = Box::pin(export.announce(source, &destination, earlier.is_some(), survey)).await?;
    let mut copied = Ok(());
    if !work.task.has_failures() {
        Box::pin(export.outdate_neighbours(&destination, source.kind() == FileKind::Directory, &replaced)).await?;
        if to.conflict == Conflict::Fail && !Box::pin(destination.creates_atomically(largest_bytes)).await {
            let turn = turns::wait(work, &url, vec![turns::to_create(&url)], to.tag == Delivery::COMMAND_TAG);
            Box::pin(destination.while_begun(turn)).await?;
        }
        let how = Upload { tier: to.tier, as_user: to.as_user.clone(), overwrites, writer: to.writer() };
        let walk = |queue: Queue<UploadFile>| async move {
            let queue = &queue;
            source.each(&|path, item| Box::pin(export.visit(queue, path, item))).await
        };
        let collect = |file: Uploaded| lock(&files).push(file);
        copied = destination.while_begun(Box::pin(spread::run(work, how, &collect, walk))).await;
    }
    let mut outline = std::mem::take(&mut *lock(&export.outline));
    if let Some(directory) = tier.directory() {
        Box::pin(outline.remove_partial_files(work, &directory, keys)).await?;
    }
    let files = std::mem::take(&mut lock(&files).files);
    if copied.is_err() || work.task.has_failures() {
        Box::pin(export.give_up(&destination, &before, files)).await;
        return copied;
    }
    let open = std::mem::take(&mut *lock(&export.open));
    let mut manifest = Manifest { id: to.id.clone(), files, open, ..Manifest::new(&to.label) };
    outline.describe(&mut manifest);
    let has_excluded = outline.has_excluded_results;
    if has_excluded && manifest.files.is_empty() {
        // A mistyped pattern must not count as a delivery, after which the scratch would be removed.
        return Err(TierError::NoOutput { path: format!("a file of {path} that the patterns select") });
    }
    if let Some(directory) = tier.directory() {
        let has_own_links = earlier.is_some_and(|earlier| !earlier.symlinks.is_empty());
        let mode = if overwrites || has_own_links { PutMode::Overwrite } else { PutMode::Create };
        manifest.native = outline.write(work, &directory, keys, mode).await?;
        for (path, gid, mode) in &groups {
            let key = &keys.file(&to.place(path));
            work.retry(|| directory.clone().pass_on_group(name::trim(key), *gid, *mode)).await?;
        }
    }
    work.task.set_left_out(outline.left_out);
    // Not retried here: if the tier was unmounted meanwhile, the files must be copied again.
    identity::need_mounted(&work.stores, to.tier).await?;
    if !manifest.files.is_empty() {
        let directory = keys.beside("");
        manifest.place = work.retry(|| tier.place(name::trim(&directory))).await?;
    }
    unfinished::carry_over(&mut manifest, before, source.kind());
    destination.commit(manifest, 0o600 | export.readers.load(Ordering::Relaxed)).await?;
    session.close().await;
    Ok(())
}

/// BLAKE3 of an object, in hexadecimal.
pub(crate) async fn digest_of(tier: &Tier, object: &ObjectMeta) -> Result<String, TierError> {
    let mut digest = Digest::default();
    let mut at = 0;
    while at < object.size_bytes {
        let range = ByteRange::new(at, READ_BACK_MAX_BYTES.min(object.size_bytes - at));
        digest.update(&tier.get_range(&object.key, &object.etag, range).await?);
        at = range.end();
    }
    Ok(digest.text())
}

impl Export<'_> {
    /// Fails if a file would go to one of the `taken` paths and the object still exists.
    async fn check_free(&self, taken: &HashSet<String>, path: String, item: Item) -> Result<(), TierError> {
        let path = self.to.place(&path);
        if !matches!(item, Item::File(..)) || !taken.contains(self.keys.shown(&path)) {
            return Ok(());
        }
        let key = self.keys.file(&path);
        match self.work.retry(|| self.tier.head(&key)).await {
            Ok(_) => Err(TierError::Exists { url: self.tier.url(&key) }),
            Err(TierError::Missing { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn visit(&self, queue: &Queue<UploadFile>, path: String, item: Item) -> Result<(), TierError> {
        let placed = self.to.place(&path);
        let shown = self.keys.shown(&placed).to_owned();
        let (attr, parents, kind) = match item {
            Item::File(attr, parents) => {
                if attr.size.saturating_sub(attr.allocated_bytes) > HOLES_MAX_BYTES {
                    let reason = "has more than 1 TiB of holes, which would be copied as zeros: pack it with 'tar -S'";
                    return Err(TierError::NotCopyable { path: shown, reason: reason.to_owned() });
                }
                let mode = walk::copy_mode(self.work, &cred_of(self.to.as_user.as_ref()), &shown, &attr).await?;
                queue.push(self.upload_of(attr, mode, parents, self.keys.file(&placed), shown)).await;
                return Ok(());
            }
            Item::Link { attr, parents, target, resolves_to, will_dangle } => {
                if will_dangle {
                    lock(&self.outline).leave_out(LeftOutReason::LinkTarget, &shown);
                }
                let resolves_to = resolves_to.map(|path| self.to.place(&path));
                (attr, parents, NodeKind::Link(SymlinkEntry { path: shown.clone(), target, resolves_to }))
            }
            Item::Directory { attr, parents, is_selected } => (attr, parents, NodeKind::Directory { is_selected }),
            Item::Special => {
                let mut outline = lock(&self.outline);
                outline.leave_out(LeftOutReason::Special, &shown);
                outline.special_files.push(shown);
                return Ok(());
            }
            Item::Excluded => {
                let mut outline = lock(&self.outline);
                outline.leave_out(LeftOutReason::Excluded, &path);
                // `tmpdir=yes` creates and excludes this directory, whatever the job writes.
                outline.has_excluded_results |= path != "tmp/";
                return Ok(());
            }
        };
        self.readers.fetch_and(readers_of(0o444, &parents), Ordering::Relaxed);
        let attributes = Attributes { path: shown, mode: attr.mode, mtime: attr.mtime };
        lock(&self.outline).nodes.push(Node { attributes, parents, kind });
        Ok(())
    }

    /// Describes a file's copy, which must not admit more users than the file does.
    fn upload_of(&self, attr: Attr, mode: u16, directories: Vec<u16>, key: String, shown: String) -> UploadFile {
        let group = self.to.as_user.as_ref().filter(|user| user.gid != attr.gid).map(|_| attr.gid);
        let readers = readers_of(mode, &directories);
        let other_group = group.is_some() && readers & 0o004 == 0;
        self.readers.fetch_and(if other_group { 0 } else { readers }, Ordering::Relaxed);
        let is_unchanged = lock(&self.unchanged).remove(&key);
        let is_outdated = lock(&self.outdated).remove(&key);
        let same_as = match &self.to.series {
            Series::Generation(prefix, files) => files
                .get(&shown)
                .filter(|old| (old.size, old.mtime, old.mode) == (attr.size, attr.mtime, mode))
                .map(|old| FileEntry { path: format!("{prefix}{shown}"), ..old.clone() }),
            _ => None,
        };
        UploadFile {
            size_bytes: attr.size,
            attr,
            key,
            shown,
            mode,
            directories,
            group,
            is_unchanged,
            is_outdated,
            same_as,
        }
    }
}

/// Returns the read bits of `mode` for the group and for others, if they can also pass through all `directories`.
fn readers_of(mode: u16, directories: &[u16]) -> u16 {
    directories.iter().fold(mode, |readers, mode| readers & ((mode & 0o011) << 2))
}
