//! The steps that a storage host takes: listing files, purging them, and removing them after the grace period.

use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::collections::{BTreeMap, HashSet};

use forebay_client::{ClientError, Filesystem};
use forebay_types::{Attr, Cred, Errno, InodeId};
use forebay_wire::meta::RenameHow;
use forebay_wire::purge::{PurgePass, PurgePolicy};
use futures::{FutureExt, StreamExt, stream};

use crate::clock::Clock;
use crate::requests::put_back;
use crate::store::{Batch, CONCURRENCY, Entry, Record, Report, Stage, Store};
use crate::walk::{Failure, File, Skips, Walk, with_use};
use crate::{exempt, split, unless_gone};

/// No file is listed while this many are, which bounds memory and metadata.
const LISTED_MAX: usize = 10_000_000;
/// The entries of one owner that are collected before they are stored.
const UNSTORED_MAX: usize = 512;
/// The most files in one directory of the store, so that it is never split.
const BIN_FILES: u64 = 20_000;
/// A shard's new leader knows all open files after this long.
const SETTLED_S: u64 = 60;

static ROOT: Cred = Cred::ROOT;

/// Whether a pass lists a file that the walk has found.
pub(crate) fn is_listed(policy: &PurgePolicy, clock: &Clock, file: &File) -> bool {
    !file.last_use.is_open
        && !policy.exempt_uids.contains(&file.attr.uid)
        && !policy.exempt_gids.contains(&file.attr.gid)
        && clock.since(file.last_use.time_s) >= policy.after_s.saturating_sub(policy.notice_s).max(1)
}

/// What [`Record::terms`] a list must have to count.
pub(crate) async fn terms(fs: &Filesystem, policy: &PurgePolicy) -> Result<(u64, String), ClientError> {
    let restore = fs.last_restore().await?.unwrap_or_default();
    Ok((policy.after_s, String::from_utf8_lossy(&restore).into_owned()))
}

/// What [`advance`] has done.
#[derive(Default)]
pub struct Advanced {
    /// The pass, if one was due.
    pub pass: Option<PurgePass>,
    /// The batches whose grace period has ended.
    pub removed: Vec<Record>,
    /// Why one of them could not be removed.
    pub error: Option<String>,
    /// Whether purging is off, and the store is empty.
    pub is_finished: bool,
}

/// Takes the steps that are due. It may be cancelled at any point, but must not run twice at once.
pub async fn advance(store: &Store, policy: &PurgePolicy, clock: &Clock) -> Result<Advanced, ClientError> {
    let (terms, batches) = (terms(&store.fs, policy).await?, store.batches(None).await?);
    let mut done = Advanced { is_finished: policy.paths.is_empty() && batches.is_empty(), ..Advanced::default() };
    let (mut lists, mut was_interrupted) = (Vec::new(), false);
    for mut batch in batches {
        let Record { stage, is_complete, wait_s, .. } = batch.record;
        was_interrupted |= !is_complete;
        let is_void = policy.paths.is_empty() || batch.record.terms != terms || wait_s != policy.notice_s;
        if stage == Stage::Due && (is_void || !is_complete) {
            was_interrupted = true;
            store.remove(&batch).await?;
        } else if !is_complete {
            finish(store, policy, &mut batch).await?;
        } else if batch.is_untold() && !policy.sends_mail {
            store.set_told(&batch, false).await?;
            lists.extend((stage == Stage::Due).then_some(batch));
        } else if stage == Stage::Due {
            lists.push(batch);
        } else if batch.left_s(clock) > Some(policy.grace_s) && wait_s > policy.grace_s {
            store.tell_again(&mut batch, policy.grace_s).await?;
        } else if batch.left_s(clock) == Some(0) && return_used(store, &batch, clock).await? {
            match store.remove(&batch).await {
                Ok(()) => done.removed.push(batch.record),
                Err(error) => {
                    done.error = Some(format!("cannot remove the purged files of user {}: {error}", batch.uid))
                }
            }
        }
    }
    if !policy.paths.is_empty() && (was_interrupted || is_due(store.report().await?, policy, clock, &lists)) {
        let pass = Pass::new(store, policy, clock, terms).run(lists).await?;
        store.set_report(&Report { pass: pass.clone(), policy: policy.clone() }).await?;
        done.pass = Some(pass);
    }
    Ok(done)
}

/// Puts back the purged files that are open or have been written since, as by a node that was paused while its
/// shard changed leaders. Returns whether none of them is left.
async fn return_used(store: &Store, batch: &Batch, clock: &Clock) -> Result<bool, ClientError> {
    let (fs, mut is_clear) = (&store.fs, true);
    for page in store.pages(batch).await? {
        let (mut files, mut places) = (Vec::new(), Vec::new());
        for entry in store.entries(page).await? {
            if let Some((bin, attr)) = store.find_kept(batch, &entry).await? {
                let (last_use, recalled) = Default::default();
                files.push(File { path: Vec::new(), attr, dir: bin, last_use, recalled });
                places.push(entry);
            }
        }
        for (file, entry) in with_use(fs, files).await?.iter().zip(&places) {
            if file.last_use.led_s < SETTLED_S.min(batch.wait_s) {
                is_clear = false;
            } else if file.last_use.is_open || (entry.used_s + 1..=file.attr.ctime.secs).contains(&file.attr.mtime.secs)
            {
                match put_back(fs, &ROOT, entry, (file.dir, &file.attr)).await {
                    // Its path is taken. It gets a grace period from its last use.
                    Err(ClientError::Posix(_)) => {
                        is_clear &= clock.since(file.last_use.time_s) >= batch.wait_s && !file.last_use.is_open
                    }
                    done => done?,
                }
            }
        }
    }
    Ok(is_clear)
}

/// A pass follows the last one as soon as all owners have had their notice, so each gets its mails once per notice period.
fn is_due(last: Option<Report>, policy: &PurgePolicy, clock: &Clock, lists: &[Batch]) -> bool {
    let Some(Report { pass, .. }) = last.filter(|last| last.policy == *policy) else { return true };
    let longest_wait_s = lists.iter().filter_map(|batch| batch.left_s(clock)).max();
    let pause_s = match longest_wait_s {
        Some(0) => 0,
        Some(_) => policy.notice_s.saturating_mul(2),
        None => policy.notice_s,
    };
    // A clock that was fast has left a time in the future.
    clock.since(pass.time_s) >= pause_s || pass.time_s > clock.now_s()
}

/// Completes a batch, or removes it if it is empty.
async fn finish(store: &Store, policy: &PurgePolicy, batch: &mut Batch) -> Result<(), ClientError> {
    if batch.record.stage == Stage::Purged {
        (batch.record.files, batch.record.bytes) = store.kept(batch).await?;
    }
    if batch.record.files == 0 {
        return store.remove(batch).await;
    }
    store.complete(batch).await?;
    if policy.sends_mail { Ok(()) } else { store.set_told(batch, false).await }
}

/// A batch that a pass is filling.
struct Open {
    batch: Batch,
    unstored: Vec<Entry>,
    /// For each directory quota, the name and inode of the directory that takes its files, and their number.
    bins: BTreeMap<Option<InodeId>, (String, InodeId, u64)>,
}

struct Pass<'a> {
    store: &'a Store,
    policy: &'a PurgePolicy,
    clock: &'a Clock,
    terms: (u64, String),
    open: BTreeMap<(Stage, u32), Open>,
    /// Numbers the names in the store.
    names: u64,
    error: Option<String>,
}

impl<'a> Pass<'a> {
    fn new(store: &'a Store, policy: &'a PurgePolicy, clock: &'a Clock, terms: (u64, String)) -> Self {
        Self { store, policy, clock, terms, open: BTreeMap::new(), names: 0, error: None }
    }

    async fn run(mut self, lists: Vec<Batch>) -> Result<PurgePass, ClientError> {
        let (store, policy, clock) = (self.store, self.policy, self.clock);
        // An exempt directory may have been replaced, and a policy of an earlier release has no marks.
        exempt::mark(&store.fs, &policy.exempt_paths).await?;
        let (ripe, waiting): (Vec<_>, Vec<_>) = lists.into_iter().partition(|batch| batch.left_s(clock) == Some(0));
        let (announced, waiting) = (self.inodes(&ripe).await?, self.inodes(&waiting).await?);
        let (mut walk, mut listed) = (Walk::new(&policy.paths, &policy.exempt_paths, Skips::Protected), waiting.len());
        loop {
            let files = match walk.next(&store.fs).await {
                Ok(Some(files)) => with_use(&store.fs, files).await?,
                Ok(None) => break,
                Err(Failure { path, error: error @ ClientError::Posix(_) }) => {
                    self.failed(&path, &error);
                    walk.skip();
                    continue;
                }
                Err(failure) => return Err(failure.error),
            };
            let mut due = Vec::new();
            for file in files.into_iter().filter(|file| is_listed(policy, clock, file)) {
                if !entry(&file).fits() {
                    self.failed(&file.shown(), &Errno::NameTooLong.into());
                } else if announced.contains(&(file.attr.ino, file.attr.uid)) && self.is_unused(&file) {
                    due.push(file);
                } else if !waiting.contains(&(file.attr.ino, file.attr.uid)) && listed < LISTED_MAX {
                    listed += 1;
                    self.list(&file).await?;
                }
            }
            self.purge(due).await?;
        }
        let mut pass = PurgePass { time_s: clock.now_s(), error: self.error, ..PurgePass::default() };
        for ((stage, _), Open { mut batch, unstored, .. }) in self.open {
            store.append(&mut batch, &unstored).await?;
            finish(store, policy, &mut batch).await?;
            let totals = if stage == Stage::Due { &mut pass.listed } else { &mut pass.purged };
            totals.add(batch.record.files, batch.record.bytes);
        }
        for batch in &ripe {
            store.remove(batch).await?;
        }
        Ok(pass)
    }

    /// The files of some batches, each with the user who was notified of it.
    async fn inodes(&self, batches: &[Batch]) -> Result<HashSet<(InodeId, u32)>, ClientError> {
        let mut all = HashSet::new();
        for batch in batches {
            for page in self.store.pages(batch).await? {
                all.extend(self.store.entries(page).await?.iter().map(|entry| (entry.ino, batch.uid)));
            }
        }
        Ok(all)
    }

    fn failed(&mut self, path: &str, error: &ClientError) {
        self.error.get_or_insert_with(|| format!("{:.200}: {error}", if path.is_empty() { "/" } else { path }));
    }

    fn is_unused(&self, file: &File) -> bool {
        !file.last_use.is_open
            && file.last_use.led_s >= SETTLED_S.min(self.policy.after_s)
            && self.clock.since(file.last_use.time_s) >= self.policy.after_s
    }

    async fn open(&mut self, stage: Stage, uid: u32) -> Result<&mut Open, ClientError> {
        let wait_s = if stage == Stage::Due { self.policy.notice_s } else { self.policy.grace_s };
        Ok(match self.open.entry((stage, uid)) {
            Occupied(open) => open.into_mut(),
            Vacant(place) => {
                let (made_s, terms) = (self.clock.now_s(), self.terms.clone());
                let batch = self.store.new_batch(uid, Record { stage, made_s, wait_s, terms, ..Record::default() });
                place.insert(Open { batch: batch.await?, unstored: Vec::new(), bins: BTreeMap::new() })
            }
        })
    }

    async fn list(&mut self, file: &File) -> Result<(), ClientError> {
        let store = self.store;
        let Open { batch, unstored, .. } = self.open(Stage::Due, file.attr.uid).await?;
        batch.record.files += 1;
        batch.record.bytes += file.attr.allocated_bytes;
        unstored.push(entry(file));
        if unstored.len() == UNSTORED_MAX {
            store.append(batch, &std::mem::take(unstored)).await?;
        }
        Ok(())
    }

    async fn purge(&mut self, files: Vec<File>) -> Result<(), ClientError> {
        let (store, mut moves) = (self.store, Vec::new());
        for files in files.chunk_by(|file, next| file.dir == next.dir) {
            // The walk may have passed the directories above hours ago.
            let dir = files[0].dir;
            if Skips::Protected.reach(&store.fs, split(&files[0].path).0, &self.policy.exempt_paths).await? == Some(dir)
                && let Some(quota) = unless_gone(store.fs.quota().quota_dir(dir).await)?
            {
                for file in files {
                    moves.push((file.clone(), self.place(file, quota).await?));
                }
            }
        }
        for (_, Open { batch, unstored, .. }) in self.open.range_mut((Stage::Purged, 0)..) {
            store.append(batch, &std::mem::take(unstored)).await?;
        }
        let pass = &*self;
        let moving: Vec<_> = moves.iter().map(|(file, to)| pass.take(file, to).boxed()).collect();
        let results: Vec<_> = stream::iter(moving).buffered(CONCURRENCY).collect().await;
        for ((file, _), result) in moves.iter().zip(results) {
            match unless_gone(result) {
                Err(error @ ClientError::Posix(_)) => self.failed(&file.shown(), &error),
                result => drop(result?),
            }
        }
        Ok(())
    }

    /// Chooses a file's directory and name in the store.
    async fn place(&mut self, file: &File, quota: Option<InodeId>) -> Result<(InodeId, String), ClientError> {
        self.names += 1;
        let (fs, number) = (&self.store.fs, self.names);
        let Open { batch, unstored, bins } = self.open(Stage::Purged, file.attr.uid).await?;
        if bins.get(&quota).is_none_or(|(.., files)| *files == BIN_FILES) {
            let bin = fs.mkdir(&ROOT, batch.dir, number.to_string().as_bytes(), 0o700).await?.ino;
            fs.quota().charge_like(bin, file.dir).await?;
            bins.insert(quota, (number.to_string(), bin, 0));
        }
        let (bin_name, bin, files) = bins.get_mut(&quota).expect("it was just inserted");
        *files += 1;
        let name = format!("{}.{number}", file.attr.ino.0);
        unstored.push(Entry { kept_at: Some((bin_name.clone(), name.clone())), ..entry(file) });
        Ok((*bin, name))
    }

    /// Moves a file into the store, unless it has been used or replaced since the walk found it.
    async fn take(&self, file: &File, (bin, name): &(InodeId, String)) -> Result<(), ClientError> {
        let (fs, from, to) = (&self.store.fs, (file.dir, split(&file.path).1), (*bin, name.as_bytes()));
        let before = fs.lookup(&ROOT, from.0, from.1).await?;
        if !self.is_as_found(file, &before).await? {
            return Ok(());
        }
        fs.rename(&ROOT, from, to, RenameHow::NoReplace).await?;
        // No rename has a condition, so something may have happened just before it.
        if !self.is_as_found(file, &fs.lookup(&ROOT, to.0, to.1).await?).await? {
            fs.rename(&ROOT, to, from, RenameHow::NoReplace).await?;
        }
        Ok(())
    }

    /// Ignores the change time, which the purge's own renames set, also those of the file's other names.
    async fn is_as_found(&self, file: &File, now: &Attr) -> Result<bool, ClientError> {
        let state = |it: &Attr| (it.ino, it.size, it.atime, it.mtime, it.uid, it.gid, it.mode, it.nlink);
        Ok(state(now) == state(&file.attr)
            && !Skips::Protected.has_file(&self.store.fs, now).await?
            && with_use(&self.store.fs, vec![file.clone()]).await?.iter().all(|again| self.is_unused(again)))
    }
}

pub(crate) fn entry(file: &File) -> Entry {
    let File { path, attr, dir, last_use, .. } = file.clone();
    Entry { path, ino: attr.ino, dir, bytes: attr.allocated_bytes, used_s: last_use.time_s, kept_at: None }
}
