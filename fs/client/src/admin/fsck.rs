//! Online metadata check: sends the queries and repairs that an [`FsckDriver`] requests to the shards.

use std::time::Duration;

pub use forebay_meta::fsck::Summary;
use forebay_meta::fsck::{Answer, FsckDriver, FsckRequest};
use forebay_types::{Cred, Errno, FileKind, InodeId, ShardId};
use forebay_wire::meta::{Finding, FsckRead, FsckReply, MetaReply, MutateOp, ReadOp};
use forebay_wire::tier::{ColdFile, ImportInUse};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::ClientError;
use crate::filesystem::Filesystem;

/// Pause before rechecking metadata that is in use.
const PAUSE: Duration = Duration::from_millis(500);
/// The directory in the root that receives unreachable inodes.
const LOST_AND_FOUND: &str = "lost+found";
/// Maximum number of directory entries searched for an inode's name.
const SEARCHED_MAX: usize = 1 << 17;

pub(crate) async fn lost_and_found(fs: &Filesystem) -> Result<InodeId, ClientError> {
    Ok(fs.make_dir(&Cred::ROOT, fs.root(), LOST_AND_FOUND.as_bytes(), 0o700).await?.ino)
}

/// The calls that check a filesystem and scan its metadata. Obtained from [`Filesystem::checker`].
#[derive(Clone, Copy)]
pub struct Checker<'a> {
    pub(super) fs: &'a Filesystem,
}

impl Filesystem {
    /// Returns a handle that checks and repairs the metadata.
    pub fn checker(&self) -> Checker<'_> {
        Checker { fs: self }
    }
}

impl Checker<'_> {
    /// Checks the filesystem while it is in use, and repairs it if `repair` is set. `progress` receives human-readable
    /// status messages.
    ///
    /// Fails if a shard cannot be reached within the operation's deadline. Repairs made until then remain.
    pub async fn run(self, repair: bool, mut progress: impl FnMut(&str)) -> Result<Summary, ClientError> {
        let map = self.fs.shards.cluster.current_map().await?;
        let shards: Vec<ShardId> = map.shards.iter().map(|shard| shard.id).collect();
        let size = self.rough_size(&shards).await;
        let seed = u64::from_be_bytes(crate::admin::task::random_id()?.0[..8].try_into().unwrap_or_default());
        let mut check = FsckDriver::new(self.fs.shards.fs, shards, size, repair, seed);
        let mut said = String::new();
        loop {
            let mut asked = FuturesUnordered::new();
            loop {
                while let Some(ask) = check.ask() {
                    asked.push(self.put(ask));
                }
                let Some(answered) = asked.next().await else { break };
                let (ask, answer) = answered?;
                check.answer(ask, answer);
            }
            drop(asked);
            let goes_on = check.advance();
            let now = check.progress();
            if now != said {
                progress(&now);
                said = now;
            }
            if !goes_on {
                return Ok(check.into_summary());
            }
        }
    }

    /// Estimates the number of inodes or stripes, whichever is larger. Ignores read errors, which may come from the
    /// very damage being checked.
    async fn rough_size(self, shards: &[ShardId]) -> u64 {
        let mut inodes: u64 = 0;
        for shard in shards {
            if let Ok(MetaReply::Statfs(part)) = self.fs.shards.read(*shard, &Cred::ROOT, ReadOp::Statfs).await {
                inodes = inodes.saturating_add(part.used_inodes);
            }
        }
        let bytes = self.fs.space.space().await.map_or(0, |space| space.total_bytes.saturating_sub(space.free_bytes));
        inodes.max(bytes >> 20)
    }

    /// Executes one request of the check.
    async fn put(self, ask: FsckRequest) -> Result<(FsckRequest, Answer), ClientError> {
        let answer = match &ask {
            FsckRequest::Pause => {
                tokio::time::sleep(PAUSE).await;
                Answer::Done
            }
            FsckRequest::LostAndFound => match lost_and_found(self.fs).await {
                Ok(dir) => Answer::Directory(dir),
                Err(ClientError::Posix(errno)) => {
                    tracing::warn!(%errno, "/{LOST_AND_FOUND} is missing and cannot be created");
                    Answer::Done
                }
                Err(error) => return Err(error),
            },
            FsckRequest::Read(shard, question) => {
                match self.fs.shards.read(*shard, &Cred::ROOT, ReadOp::Fsck(question.clone())).await {
                    Ok(MetaReply::Fsck(reply)) => Answer::Reply(reply),
                    Ok(_) => return Err(ClientError::UnexpectedReply { what: "a check" }),
                    Err(ClientError::Posix(Errno::Stale)) => Answer::Stale,
                    Err(error) => return Err(error),
                }
            }
            FsckRequest::Repair(shard, repair) => {
                tracing::info!(%shard, ?repair, "repair");
                match self.fs.shards.mutate(*shard, &Cred::ROOT, MutateOp::Repair(repair.clone())).await {
                    Ok(_) => {}
                    // The next round reports what is left.
                    Err(ClientError::Posix(errno)) => tracing::warn!(%shard, ?repair, %errno, "not repaired"),
                    Err(error) => return Err(error),
                }
                Answer::Done
            }
        };
        Ok((ask, answer))
    }

    /// The path that a finding refers to, or `None` if it has none or it cannot be determined.
    pub async fn path_of_finding(self, finding: &Finding) -> Option<String> {
        let ino = finding.inode()?;
        let mut path = self.path_of_inode(ino).await?;
        if let Some(name) = finding.name() {
            path = format!("{}/{}", path.trim_end_matches('/'), name.escape_ascii());
        }
        Some(path)
    }

    /// Calls `found` once for each file and cold tier that holds bytes of the file. Reads the shards' extent tables, so
    /// it also finds files that are renamed meanwhile, or unlinked and still open.
    pub async fn cold_files(self, mut found: impl FnMut(ColdFile)) -> Result<(), ClientError> {
        let map = self.fs.shards.cluster.current_map().await?;
        for shard in &map.shards {
            // The entries of the latest inode, which the next page may add to.
            let mut latest: Vec<ColdFile> = Vec::new();
            let mut position = Some((InodeId(0), 0));
            while let Some(from) = position {
                let reply =
                    self.fs.shards.read(shard.id, &Cred::ROOT, ReadOp::Fsck(FsckRead::ColdFiles { from })).await?;
                let unexpected = || ClientError::UnexpectedReply { what: "cold files" };
                let MetaReply::Fsck(reply) = reply else { return Err(unexpected()) };
                let FsckReply::ColdFiles { files, next } = *reply else { return Err(unexpected()) };
                for mut file in files {
                    file.tier = forebay_wire::access::site_tier(file.tier);
                    if latest.first().is_some_and(|first| first.ino != file.ino) {
                        latest.drain(..).for_each(&mut found);
                    }
                    match latest.iter_mut().find(|known| known.tier == file.tier) {
                        Some(known) => known.bytes += file.bytes,
                        None => latest.push(file),
                    }
                }
                position = next;
            }
            latest.into_iter().for_each(&mut found);
        }
        Ok(())
    }

    /// Returns the sorted digests of the evicted objects that extents reference, in any filesystem of the cluster.
    /// Includes every object that one shard references throughout the call, even if by changing files.
    pub async fn evicted_objects(self) -> Result<Vec<u64>, ClientError> {
        let map = self.fs.shards.cluster.current_map().await?;
        let scan = u64::from_be_bytes(crate::admin::task::random_id()?.0[..8].try_into().unwrap_or_default());
        let mut all = Vec::new();
        for shard in &map.shards {
            let mut position = Some(0);
            while let Some(from) = position {
                let reply = self.ask(shard.id, FsckRead::EvictedObjects { scan, from }).await?;
                let FsckReply::EvictedObjects { digests, next } = reply else {
                    return Err(ClientError::UnexpectedReply { what: "evicted objects" });
                };
                all.extend(digests);
                position = next;
            }
        }
        all.sort_unstable();
        Ok(all)
    }

    /// The versions of imported objects that files need, in any filesystem or snapshot. `digests` identify the objects.
    pub async fn imports_in_use(self, digests: &[u64], with_hot_files: bool) -> Result<Vec<ImportInUse>, ClientError> {
        let map = self.fs.shards.cluster.current_map().await?;
        let (mut sorted, mut all) = (digests.to_vec(), Vec::new());
        sorted.sort_unstable();
        for digests in sorted.chunks(FsckRead::IMPORTS_MAX) {
            let scan = u64::from_be_bytes(crate::admin::task::random_id()?.0[..8].try_into().unwrap_or_default());
            let request = FsckRead::ImportsInUse { scan, digests: digests.to_vec(), with_hot_files };
            for shard in &map.shards {
                loop {
                    match self.ask(shard.id, request.clone()).await? {
                        FsckReply::ImportsInUse(None) => {}
                        FsckReply::ImportsInUse(Some(found)) => break all.extend(found),
                        _ => return Err(ClientError::UnexpectedReply { what: "imports in use" }),
                    }
                }
            }
        }
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    /// Sends one request to a shard's leader.
    pub async fn ask(self, shard: ShardId, request: FsckRead) -> Result<FsckReply, ClientError> {
        match self.fs.shards.read(shard, &Cred::ROOT, ReadOp::Fsck(request)).await? {
            MetaReply::Fsck(reply) => Ok(*reply),
            _ => Err(ClientError::UnexpectedReply { what: "a check" }),
        }
    }

    /// The path of an inode. `None` for a file that is unlinked, or has left the directory it was created in.
    pub async fn path_of_inode(self, ino: InodeId) -> Option<String> {
        if ino == self.fs.root() {
            return Some("/".into());
        }
        let dir = self.home_of(ino).await?;
        let name = self.fs.name_in(dir, ino, SEARCHED_MAX).await.ok()?;
        let above = self.fs.path_of(dir).await.ok()?;
        Some(format!("{}/{}", above.trim_end_matches('/'), name.escape_ascii()))
    }

    /// The parent of a directory. For a file, the directory it was created in.
    async fn home_of(self, ino: InodeId) -> Option<InodeId> {
        let question =
            FsckRead::Look { watch: 0, inodes: vec![ino], moving: Vec::new(), txns: Vec::new(), holds: Vec::new() };
        let reply = self.fs.shards.read(ino.shard(), &Cred::ROOT, ReadOp::Fsck(question)).await.ok()?;
        let MetaReply::Fsck(reply) = reply else { return None };
        let FsckReply::Seen(seen) = *reply else { return None };
        let parent = seen.inodes.first()?.parent;
        let attr = self.fs.getattr(parent).await.ok()?;
        (attr.kind == FileKind::Directory && parent != ino).then_some(parent)
    }
}
