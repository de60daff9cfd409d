//! `CreateVolume`. The record is written last, so a volume that was begun and has none is made again. One that is
//! filled from a URL is continued instead, because stores charge for each fetch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_client::Cluster;
use forebay_types::{Attr, Backoff, Cred, FileKind, LifetimeClass, Owner, TierId};
use forebay_wire::meta::{NewNode, SetAttr, XattrWhen};
use forebay_wire::tier::TaskSpec;

use super::copy::Origin;
use super::{BEGUN_XATTR, Controller, Record, VERSION, is_block, size_of};
use crate::id::{VOLUMES, VolumeId, check_name};
use crate::proto;
use crate::status::{Result, Status, found, status};

/// The start of the parameters that Kubernetes adds.
pub const OF_KUBERNETES: &str = "csi.storage.k8s.io/";
const QUOTA_PATIENCE: Duration = Duration::from_secs(60);
const QUOTA_POLL_EVERY: Duration = Duration::from_millis(100);

/// The pauses before a fill that has failed is continued.
const FILL_BACKOFF: Backoff = Backoff::from_millis(30_000, 3_600_000);
const FORGET_FAILURE_AFTER: Duration = Duration::from_hours(2);

/// The volumes whose fill has failed, each with the error, its time and the pause.
#[derive(Default)]
pub(super) struct FailedFills(Mutex<BTreeMap<String, (Status, Instant, Backoff)>>);

impl FailedFills {
    /// Repeats the last error during its pause.
    fn check(&self, name: &str) -> Result<()> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(name).filter(|(_, at, it)| at.elapsed() < it.pause()).map_or(Ok(()), |(status, ..)| Err(status.clone()))
    }

    fn note(&self, name: &str, status: &Status) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, at, _)| at.elapsed() < FORGET_FAILURE_AFTER);
        let backoff = all.get(name).map_or(FILL_BACKOFF, |(.., backoff)| backoff.after(1));
        all.insert(name.to_owned(), (status.clone(), Instant::now(), backoff));
    }
}

/// Replaces the claim's name and namespace in a class's source.
fn for_claim(source: &str, parameters: &BTreeMap<String, String>) -> Result<String> {
    let mut url = source.to_owned();
    for field in ["name", "namespace"] {
        if let Some(value) = parameters.get(&format!("{OF_KUBERNETES}pvc/{field}")) {
            url = url.replace(&format!("${{pvc.metadata.{field}}}"), value);
        }
    }
    if url.contains("${pvc.") {
        let remedy = "use pvc.metadata.name and pvc.metadata.namespace, and the provisioner's --extra-create-metadata";
        return Err(status!(InvalidArgument, "the class's source {url:?} has an unknown field: {remedy}"));
    }
    Ok(url)
}

/// The parameters of a StorageClass.
struct Class {
    uid: u32,
    gid: u32,
    mode: u16,
    source: Option<String>,
}

impl Class {
    fn of(parameters: &BTreeMap<String, String>) -> Result<Self> {
        let mut class = Self { uid: 0, gid: 0, mode: 0o770, source: None };
        for (key, value) in parameters {
            let wrong = |wanted: &str| status!(InvalidArgument, "the class's {key} is {value:?}: write {wanted}");
            let id = || value.parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| wrong("a number"));
            let mode = || u16::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
            match key.as_str() {
                "uid" => class.uid = id()?,
                "gid" => class.gid = id()?,
                "mode" => class.mode = mode().ok_or_else(|| wrong("an octal mode, as in 2770"))?,
                "source" => class.source = Some(for_claim(value, parameters)?),
                _ if key.starts_with(OF_KUBERNETES) => {}
                _ => {
                    return Err(status!(
                        InvalidArgument,
                        "the class has the parameter {key:?}: use uid, gid, mode and source"
                    ));
                }
            }
        }
        Ok(class)
    }
}

/// What a new volume is filled with.
enum Content {
    Nothing,
    Objects(TierId, String),
    Copy(Origin, Attr),
}

impl Controller {
    /// The tier with the longest URL that a source is below, and the rest of the source.
    async fn locate(&self, url: &str) -> Result<Content> {
        let map = self.fs.cluster().current_map().await?;
        let below = |root: &str| url.strip_prefix(root).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let tiers = map.tiers.iter().filter(|tier| tier.fs == self.fs.id());
        let nearest = tiers.filter_map(|tier| Some((tier.id, below(&tier.url)?))).min_by_key(|(_, rest)| rest.len());
        let outside =
            || status!(InvalidArgument, "{url} is below no cold tier: attach one with 'forebay fs tier attach'");
        nearest.map(|(tier, rest)| Content::Objects(tier, rest.trim_start_matches('/').into())).ok_or_else(outside)
    }

    async fn find_content(&self, class: &Class, source: &proto::ContentSource) -> Result<Content> {
        match (&class.source, &source.snapshot, &source.volume) {
            (None, None, None) => Ok(Content::Nothing),
            (Some(url), None, None) => self.locate(url).await,
            (None, None, Some(volume)) => {
                Ok(Content::Copy(Origin::Live, self.find(&VolumeId::parse(&volume.id)?).await?))
            }
            (None, Some(snapshot), None) => {
                let unknown = || status!(NotFound, "{:?} is not the id of a snapshot", snapshot.id);
                let (name, volume) = snapshot.id.split_once(':').ok_or_else(unknown)?;
                let reader = self.fs.snapshot(self.fs.cluster().find_snapshot(self.fs.id(), name).await?.id);
                let mut top = reader.getattr(self.fs.root()).await?;
                for name in VolumeId::parse(volume)?.path().split_terminator('/') {
                    top = reader.lookup(&Cred::ROOT, top.ino, name.as_bytes()).await?;
                }
                Ok(Content::Copy(Origin::Snapshot(reader), top))
            }
            _ => Err(status!(InvalidArgument, "a volume has one source: use a class without one for a clone")),
        }
    }

    async fn run(&self, task: TaskSpec) -> Result<()> {
        Ok(self.fs.cluster().run_task(Cluster::new_task_id()?, task, |_| {}).await.map(drop)?)
    }

    async fn fill(&self, volume: &Attr, class: &Class, content: Content) -> Result<()> {
        let (fs, &Class { uid, gid, .. }) = (self.fs.id(), class);
        let mode = if volume.kind == FileKind::Directory { class.mode } else { 0o600 };
        let owned = SetAttr { uid: Some(uid), gid: Some(gid), mode: Some(mode), ..SetAttr::default() };
        match content {
            Content::Nothing => {}
            Content::Copy(origin, top) => return origin.copy(&self.fs, top, volume.ino).await,
            Content::Objects(tier, prefix) => {
                let dataset = SetAttr { class: Some(LifetimeClass::Dataset), ..SetAttr::default() };
                self.fs.set(&Cred::ROOT, volume.ino, dataset).await?;
                let (into, mode, [include, exclude]) = (volume.ino, class.mode & 0o666, Default::default());
                self.run(TaskSpec::Import {
                    fs,
                    into,
                    tier,
                    prefix,
                    uid,
                    gid,
                    mode,
                    sealed: false,
                    as_user: None,
                    include,
                    exclude,
                })
                .await?;
                self.run(TaskSpec::Recall { fs, root: volume.ino, range: None }).await?;
            }
        }
        Ok(self.fs.set(&Cred::ROOT, volume.ino, owned).await.map(drop)?)
    }

    /// Waits until every shard enforces a new volume's quota. Its content may have passed the limit before that.
    async fn need_within_quota(&self, volume: &Attr, size_bytes: u64) -> Result<()> {
        let until = Instant::now() + QUOTA_PATIENCE;
        while Instant::now() < until {
            let (used, is_in_force) = self.fs.quota().usage(&[Owner::Directory(volume.ino)]).await?[0];
            if used.bytes > size_bytes {
                return Err(status!(ResourceExhausted, "its source has {} bytes: claim at least that", used.bytes));
            }
            if is_in_force {
                return Ok(());
            }
            // The shards do not announce that they have got a quota.
            tokio::time::sleep(QUOTA_POLL_EVERY).await;
        }
        Err(status!(Unavailable, "its quota has not reached every metadata shard: see 'forebay status'"))
    }

    pub(super) async fn create(self: Arc<Self>, request: proto::CreateVolume) -> Result<proto::CreatedVolume> {
        self.locked(check_name(&request.name)?, Box::pin(self.create_locked(&request))).await
    }

    async fn create_locked(&self, request: &proto::CreateVolume) -> Result<proto::CreatedVolume> {
        let (name, class, root) = (check_name(&request.name)?, Class::of(&request.parameters)?, Cred::ROOT);
        let (is_image, size_bytes) =
            (is_block(&request.volume_capabilities)?, size_of(request.capacity_range.as_ref())?);
        if !request.mutable_parameters.is_empty() || (is_image && class.source.is_some()) {
            return Err(status!(
                InvalidArgument,
                "there are no VolumeAttributesClasses, and a block volume has no source URL"
            ));
        }
        let origin = request.content_source.clone().unwrap_or_default();
        let source = origin
            .snapshot
            .clone()
            .or(origin.volume.clone())
            .map(|it| it.id)
            .or(class.source.clone())
            .unwrap_or_default();
        let reply = |size_bytes: u64| {
            let (capacity_bytes, content_source) = (size_bytes.cast_signed(), request.content_source.clone());
            Ok(proto::CreatedVolume {
                volume: Some(proto::Volume { capacity_bytes, volume_id: name.into(), content_source }),
            })
        };
        let volumes = self.fs.make_dir(&root, self.fs.root(), VOLUMES.as_bytes(), 0o755).await?.ino;
        let (mark, mut begun) = (format!("1{}", class.source.as_deref().unwrap_or_default()), None);
        if let Some(present) = found(self.fs.lookup(&root, volumes, name.as_bytes()).await)? {
            let limit = request.capacity_range.as_ref().map_or(0, |range| range.limit_bytes.cast_unsigned());
            let fits = |bytes: u64| bytes >= size_bytes && (limit == 0 || bytes <= limit);
            match self.record(&present).await? {
                Some(record)
                    if fits(record.size_bytes)
                        && record.source == source
                        && (present.kind == FileKind::Regular) == is_image =>
                {
                    return reply(record.size_bytes);
                }
                Some(_) => return Err(status!(AlreadyExists, "it exists with another size, source or volumeMode")),
                None if class.source.is_some()
                    && found(self.fs.getxattr(&root, present.ino, BEGUN_XATTR).await)?.is_some_and(|it| it == mark) =>
                {
                    self.failed_fills.check(name)?;
                    begun = Some(present);
                }
                None => self.discard(name, None).await?,
            }
        }
        let content = self.find_content(&class, &origin).await?;
        if let Content::Copy(_, top) = &content {
            if (top.kind == FileKind::Regular) != is_image {
                return Err(status!(InvalidArgument, "its source has the other volumeMode"));
            }
            if is_image && top.size > size_bytes {
                return Err(status!(OutOfRange, "its source has {} bytes: claim at least that", top.size));
            }
        }
        let volume = match (begun, is_image) {
            (Some(volume), _) => volume,
            (None, true) => self.fs.create(&root, volumes, name.as_bytes(), NewNode::File, 0o600, true).await?.attr,
            (None, false) => self.fs.mkdir(&root, volumes, name.as_bytes(), 0o700).await?,
        };
        let finished = async {
            self.fs.setxattr(&root, volume.ino, BEGUN_XATTR, mark.as_bytes(), XattrWhen::Always).await?;
            self.set_size(&volume, size_bytes).await?;
            self.fill(&volume, &class, content).await?;
            if !is_image {
                self.need_within_quota(&volume, size_bytes).await?;
            }
            self.set_record(&volume, &Record { version: VERSION, size_bytes, source }).await
        };
        if let Err::<(), Status>(status) = finished.await {
            if class.source.is_some() && !self.fs.list(&root, volume.ino).await.is_ok_and(|names| names.is_empty()) {
                self.failed_fills.note(name, &status);
            } else {
                // Kubernetes deletes no volume whose creation has failed. The first error is the one to report.
                let _ = self.discard(name, Some(volume.ino)).await;
            }
            return Err(status);
        }
        reply(size_bytes)
    }
}
