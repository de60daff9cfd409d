//! Recalls and evicts a user's own files, and describes the cluster's health to users.
//!
//! The path is resolved with the user's rights. The mover walks below it with those rights too and skips the files of
//! others, so a tree that changes after the checks here gives no more access.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_client::{ClientError, Cluster, Filesystem, Listing, unless_gone};
use forebay_control::stager::Refusal;
use forebay_control::text::short_size;
use forebay_control::user::{Overview, Transfer, Transferred};
use forebay_site_config::SiteConfig;
use forebay_tier::evict::policy::{self, Policy};
use forebay_types::{Attr, Cred, Errno, FileKind, TierId};
use forebay_wire::activity::{ActivityQuery, ActivityRows};
use forebay_wire::map::{ClusterMap, DriveState, HostState};
use forebay_wire::tier::{TaskSpec, TierError, TierUser};
use tokio::sync::Semaphore;

use crate::forebay_fs::ForebayFs;
use crate::fs::{DatasetFs, FsError, StagingDirection, StagingFs, problem_of};
use crate::inspect::Inspect;
use crate::perform::tasks::run_to_end;

/// Transfers of all users that run at once. Each user has one of them.
const TRANSFERS_AT_ONCE: usize = 8;
/// How long a transfer waits for one of those to end.
const SLOT_WAIT: Duration = Duration::from_secs(60);
/// Entries per `readdir` request.
const PAGE: u32 = 512;

/// Serves `forebay fs recall`, `fs evict`, `status` and `top` for users.
pub struct OwnFiles {
    fs: Arc<ForebayFs>,
    /// The filesystem's name.
    name: String,
    /// The share of the hot tier that one recall may take.
    recall_percent: u8,
    users_evict: bool,
    turns: Mutex<HashMap<u32, Arc<tokio::sync::Mutex<()>>>>,
    running: Semaphore,
}

/// What a walk as the user has found.
#[derive(Default)]
struct Found {
    own_files: u64,
    cold_bytes: u64,
    others_files: u64,
}

fn refusal(exit_code: u8, code: &str, text: String) -> Refusal {
    Refusal { exit_code, code: code.into(), text }
}

fn denied(text: String) -> Refusal {
    refusal(2, "E-ACCESS-DENIED", text)
}

fn failure(error: FsError) -> Refusal {
    match error {
        FsError::Namespace { errno: Errno::Access, .. } => denied(error.to_string()),
        FsError::Namespace { errno: Errno::NoEntry | Errno::NotDirectory, .. } => {
            refusal(3, "E-IN-404", format!("{error}; give a path in the filesystem, without symlinks"))
        }
        FsError::Tier(TierError::Held { .. }) => refusal(5, "E-DATASET-BUSY", format!("{error}; wait for that to end")),
        FsError::Tier(TierError::Filesystem { errno: Errno::NoSpace | Errno::Quota, .. }) => {
            refusal(4, "E-IN-SIZE", format!("{error}; recall less, or evict other files first"))
        }
        _ => {
            let problem = problem_of(&error, StagingDirection::In);
            refusal(if problem.code.starts_with("E-INFRA") { 8 } else { 3 }, &problem.code, problem.text)
        }
    }
}

impl OwnFiles {
    /// Creates the service.
    pub fn new(config: &SiteConfig, fs: Arc<ForebayFs>) -> Arc<Self> {
        Arc::new(Self {
            fs,
            name: config.storage.filesystem.clone(),
            recall_percent: config.limits.pinned_per_user.0,
            users_evict: config.limits.users_evict,
            turns: Mutex::default(),
            running: Semaphore::new(TRANSFERS_AT_ONCE),
        })
    }

    pub(crate) async fn transfer(self: Arc<Self>, user: TierUser, request: Transfer) -> Result<Transferred, Refusal> {
        let turn = self.turns.lock().unwrap_or_else(PoisonError::into_inner).entry(user.uid).or_default().clone();
        let turn = turn.lock_owned().await;
        // The mover goes on if the caller hangs up, so the turn must last as long.
        let running = tokio::spawn(async move {
            let slot = tokio::time::timeout(SLOT_WAIT, self.running.acquire()).await.map_err(|_| {
                refusal(8, "E-BUSY", format!("{TRANSFERS_AT_ONCE} other users are moving files; try again later"))
            })?;
            let _turns = (turn, slot);
            self.run(user, request).await
        });
        running.await.unwrap_or_else(|_| Err(refusal(8, "E-STOPPING", "the stager is stopping; try again".into())))
    }

    async fn run(&self, user: TierUser, request: Transfer) -> Result<Transferred, Refusal> {
        let (Transfer { path, range, evicts }, is_root) = (&request, user.uid == 0);
        if *evicts && !self.users_evict && !is_root {
            return Err(denied("this site lets no user evict files: ask an administrator".into()));
        }
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
        if names.first().is_none_or(|top| *top == ".forebay") || names.iter().any(|name| matches!(*name, "." | "..")) {
            let text = format!(
                "{path:?} is no place for your own files: name one of your directories, or see 'forebay dataset'"
            );
            return Err(refusal(2, "E-DIR-VALUE", text));
        }
        let (cred, names) = (&Cred::of_user(user.uid, user.gid, user.groups.iter().copied()), &names);
        let survey = |fs: Filesystem| async move {
            let top = resolve(&fs, cred, names, *evicts).await?;
            Ok((top.ino, count(&fs, cred, top).await?))
        };
        let (root, found) = self.fs.with_session(path, survey).await.map_err(failure)?;
        if found.own_files == 0 && found.others_files > 0 {
            return Err(denied(format!("{path} has only files of other users: ask their owners, or an administrator")));
        }
        let (total, free) = self.fs.capacity().await.map_err(failure)?;
        let bytes = range.map_or(found.cold_bytes, |it| found.cold_bytes.min(it.len.saturating_mul(found.own_files)));
        let most = if is_root { free } else { free.min(total / 100 * u64::from(self.recall_percent)) };
        if !evicts && bytes > most {
            let (bytes, most) = (short_size(bytes), short_size(most));
            return Err(refusal(
                4,
                "E-IN-QUOTA",
                format!("{path} has {bytes} to recall, and you may recall {most} now: name a part of it"),
            ));
        }
        let tiers =
            if *evicts { self.tiers().await.map_err(failure)?.into_iter().map(Some).collect() } else { vec![None] };
        let mut ended = Err(TierError::Invalid { reason: "the filesystem has no cold tier".into() }.into());
        for evict_to in tiers {
            let task = Cluster::new_task_id().map_err(|error| refusal(8, "E-INFRA-FS", error.to_string()))?;
            let spec = TaskSpec::Own { fs: self.fs.fs_id(), root, range: *range, user: user.clone(), evict_to };
            ended = run_to_end(&*self.fs, task, spec, StagingDirection::In, |_| {}).await;
            if matches!(ended, Ok(_) | Err(FsError::Tier(TierError::Held { .. }))) {
                break;
            }
        }
        let (done, others_files) = (ended.map_err(failure)?, found.others_files);
        Ok(Transferred { files: done.done_files, bytes: done.done_bytes, moved_bytes: done.moved_bytes, others_files })
    }

    /// The tiers to try for an eviction: that of the policy, or else all, the oldest first.
    async fn tiers(&self) -> Result<Vec<TierId>, FsError> {
        let read = |fs: Filesystem| async move {
            match fs.getxattr(&Cred::ROOT, fs.root(), policy::XATTR.as_bytes()).await {
                Err(ClientError::Posix(Errno::NoData)) => Ok(None),
                stored => Ok(serde_json::from_slice::<Policy>(&stored?).ok().and_then(|policy| policy.tier)),
            }
        };
        match self.fs.with_session("/", read).await? {
            Some(tier) => Ok(vec![tier]),
            None => self.fs.tier_ids().await,
        }
    }

    /// The recent I/O of a user on this filesystem. On another, the same id may be another person's.
    pub(crate) async fn activity(&self, uid: u32, within_ms: u64) -> Result<ActivityRows, FsError> {
        let query = ActivityQuery { job: None, uid: (uid != 0).then_some(uid), within_ms: Some(within_ms) };
        let (mut rows, truncated) = self.fs.activity(query).await?;
        rows.retain(|row| row.filesystem == self.name);
        Ok(ActivityRows { rows, truncated })
    }

    pub(crate) async fn overview(&self, is_slurm_away: bool) -> Overview {
        let map = self.fs.with_session("/", |fs| async move { fs.cluster().current_map().await });
        let (map, space) = tokio::join!(map, self.fs.capacity());
        let mut overview = Overview { filesystem: self.name.clone(), space: space.ok(), ..Overview::default() };
        let mut problems = map.as_ref().map(|map| problems_of(map)).unwrap_or_default();
        if let Ok(map) = &map {
            overview.hosts = map.hosts.len() as u32;
            overview.hosts_up = map.hosts.iter().filter(|host| host.state == HostState::Up).count() as u32;
        }
        match overview.space.filter(|_| map.is_ok()) {
            None => problems.insert(0, (true, "the filesystem does not reply: programs wait, and no job is staged")),
            Some((total, free)) if free < total / 20 => {
                problems.push((false, "the hot tier is nearly full: jobs may wait for space"))
            }
            Some(_) => {}
        }
        problems.extend(is_slurm_away.then_some((true, "Slurm does not reply to the stager: no staged job can start")));
        overview.is_critical = problems.iter().any(|(is_critical, _)| *is_critical);
        Overview { problems: problems.into_iter().map(|(_, text)| text.to_owned()).collect(), ..overview }
    }
}

/// What the map shows to be wrong, each with whether it is critical.
fn problems_of(map: &ClusterMap) -> Vec<(bool, &'static str)> {
    let is_unreadable = map.groups.iter().any(|group| {
        let slots =
            (0..group.drives.len() as u8).filter(|slot| group.holders(*slot).any(|drive| map.drive_is_up(drive)));
        slots.count() < usize::from(group.geometry.data)
    });
    let has_failures = map.hosts.iter().any(|host| host.state == HostState::Down)
        || map.drives.iter().any(|drive| drive.state == DriveState::Failed);
    let all = [
        (is_unreadable, true, "too many hosts or drives are down: reads of some files may wait"),
        (!map.groups.iter().any(|group| group.writable), true, "too few hosts are up to write safely: writes wait"),
        (has_failures && !is_unreadable, false, "a host or a drive is down: all files can be read, but more slowly"),
    ];
    all.into_iter().filter(|(is_so, ..)| *is_so).map(|(_, is_critical, text)| (is_critical, text)).collect()
}

/// Resolves a path as the user. The mover cannot find the holds above a file, so an eviction looks for them here.
async fn resolve(fs: &Filesystem, cred: &Cred, names: &[&str], evicts: bool) -> Result<Attr, ClientError> {
    let mut at = fs.getattr(fs.root()).await?;
    for (depth, name) in names.iter().enumerate() {
        let above = at.ino;
        at = fs.lookup(cred, above, name.as_bytes()).await?;
        if evicts
            && let Some(holder) =
                forebay_tier::hold::holder(fs.listxattr(&Cred::ROOT, above).await?.iter().map(|it| &it[..]))
        {
            return Err(TierError::Held { path: format!("/{}", names[..depth].join("/")), holder }.into());
        }
    }
    if at.kind == FileKind::Symlink { Err(Errno::NotDirectory.into()) } else { Ok(at) }
}

/// Counts the files at or below `top` that the user can find.
async fn count(fs: &Filesystem, cred: &Cred, top: Attr) -> Result<Found, ClientError> {
    let (mut found, mut entries, mut listings) = (Found::default(), vec![top], Vec::new());
    loop {
        for attr in entries.drain(..) {
            match attr.kind {
                FileKind::Directory => listings.push((attr.ino, Listing::with_attrs(attr.ino, PAGE))),
                FileKind::Regular if [0, attr.uid].contains(&cred.uid) => {
                    found.own_files += 1;
                    found.cold_bytes = found.cold_bytes.saturating_add(attr.cold_bytes);
                }
                FileKind::Regular => found.others_files += 1,
                _ => {}
            }
        }
        let Some((dir, listing)) = listings.pop() else { return Ok(found) };
        let read = async {
            // Listing needs no search permission, but attributes do.
            if listing.is_at_start() {
                fs.lookup(cred, dir, b".").await?;
            }
            fs.tree().as_user(cred).read(listing).await
        };
        let (page, rest) = match unless_gone(read.await) {
            Err(ClientError::Posix(Errno::Access)) if dir != top.ino => continue,
            read => read?.unwrap_or_default(),
        };
        listings.extend(rest.map(|rest| (dir, rest)));
        for entry in page {
            entries.extend(if entry.attr.is_some() { entry.attr } else { unless_gone(fs.getattr(entry.ino).await)? });
        }
    }
}
