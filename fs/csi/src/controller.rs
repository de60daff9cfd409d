//! The controller's calls. A volume is a directory with a quota, or an image for `volumeMode: Block`.

mod copy;
mod create;
mod lock;
mod trash;
mod work;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use forebay_client::{ClientOptions, Cluster, Filesystem};
use forebay_net::{ClusterKey, Role};
use forebay_types::{Attr, Cred, FileKind, Limits, Quota};
use forebay_wire::meta::{SetAttr, XattrWhen};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::work::{Work, call};
use crate::grpc::{Plugin, capabilities, decode, encode, unknown};
use crate::id::{VolumeId, check_name};
use crate::proto;
use crate::status::{Result, Status, found, status};

/// The attribute that makes a directory or an image a finished volume. Only root and the stager's role can write it.
const XATTR: &[u8] = b"trusted.forebay-csi";
/// The attribute that a volume gets before its content. Its value is `1`, and then the URL that it is filled from.
const BEGUN_XATTR: &[u8] = b"trusted.forebay-csi-begun";
const VERSION: u32 = 1;
/// The numbers of the calls that it has, in the specification.
const CREATE_DELETE_VOLUME: i32 = 1;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const CLONE_VOLUME: i32 = 7;
const EXPAND_VOLUME: i32 = 9;
/// The highest access mode, and the two in which several nodes may write or read beside a writer.
const LAST_MODE: i32 = 7;
const SHARED_WRITES: [i32; 2] = [4, 5];
const BLOCK_BYTES: u64 = 4096;

#[derive(clap::Args)]
pub struct Settings {
    /// Comma-separated addresses of storage hosts; one that responds is enough.
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST[:PORT],...", value_parser = host)]
    hosts: Vec<String>,
    /// File with a credential of the role stager. With --snapshots, one of the role org-admin, or the cluster key.
    #[arg(long, value_name = "FILE", default_value = "/etc/forebay/cluster.key")]
    key: PathBuf,
    /// The filesystem.
    #[arg(long, value_name = "NAME", default_value = "scratch")]
    filesystem: String,
    /// Allow VolumeSnapshots. Each holds the whole filesystem.
    #[arg(long)]
    snapshots: bool,
}

fn host(text: &str) -> std::result::Result<String, String> {
    forebay_net::host_address(text.trim()).ok_or_else(|| "write HOST or HOST:PORT".into())
}

/// What is stored of a volume, as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    version: u32,
    size_bytes: u64,
    /// The URL, the snapshot or the volume that it was filled from; empty for none.
    source: String,
}

pub struct Controller {
    pub fs: Filesystem,
    has_snapshots: bool,
    work: Work,
    has_trash: Notify,
    failed_fills: create::FailedFills,
}

/// Returns whether a volume with these capabilities is an image.
fn is_block(all: &[proto::VolumeCapability]) -> Result<bool> {
    let is_block =
        all.first().ok_or_else(|| status!(InvalidArgument, "the request has no capability"))?.block.is_some();
    for capability in all {
        let mode = capability.access_mode.as_ref().map_or(0, |mode| mode.r#type);
        if capability.block.is_some() != is_block
            || capability.mount.is_some() == is_block
            || !(1..=LAST_MODE).contains(&mode)
        {
            return Err(status!(
                InvalidArgument,
                "a capability lacks its access mode, or is not either block or mount"
            ));
        }
        if is_block && SHARED_WRITES.contains(&mode) {
            return Err(status!(InvalidArgument, "a block volume has one writer: use ReadWriteOnce or ReadOnlyMany"));
        }
        crate::node::flags_of(capability)?;
    }
    Ok(is_block)
}

/// The size for a request: at least what it requires, in whole blocks.
fn size_of(range: Option<&proto::CapacityRange>) -> Result<u64> {
    let (least, most) = range.map_or((0, 0), |range| (range.required_bytes, range.limit_bytes));
    let size = u64::try_from(if least == 0 { most / 4096 * 4096 } else { least }).ok().filter(|size| *size > 0);
    let size = size.ok_or_else(|| status!(InvalidArgument, "a volume needs a size"))?.next_multiple_of(BLOCK_BYTES);
    match i64::try_from(size).is_ok_and(|size| most == 0 || size <= most) {
        true => Ok(size),
        false => Err(status!(OutOfRange, "no multiple of 4 KiB is between the request and its limit")),
    }
}

impl Controller {
    pub async fn start(settings: Settings, client: &str) -> anyhow::Result<Arc<Self>> {
        let options =
            ClientOptions { timeout: Duration::from_secs(30), keeps_session: false, ..ClientOptions::default() };
        let cluster = Cluster::new(settings.hosts, ClusterKey::watch(&settings.key)?, Role::Client, client, options);
        let fs = Filesystem::mount(&cluster, &settings.filesystem, client).await;
        let fs = fs.with_context(|| format!("filesystem '{}'", settings.filesystem))?;
        fs.reopen_ended_sessions(client).await?;
        let controller = Arc::new(Self {
            fs,
            has_snapshots: settings.snapshots,
            work: Work::default(),
            has_trash: Notify::new(),
            failed_fills: Default::default(),
        });
        tokio::spawn(controller.clone().empty_trash());
        Ok(controller)
    }

    async fn record(&self, volume: &Attr) -> Result<Option<Record>> {
        let Some(stored) = found(self.fs.getxattr(&Cred::ROOT, volume.ino, XATTR).await)? else { return Ok(None) };
        let record = serde_json::from_slice::<Record>(&stored).ok().filter(|record| record.version == VERSION);
        record
            .map(Some)
            .ok_or_else(|| status!(FailedPrecondition, "a newer release has created it: upgrade the plugin"))
    }

    /// Whether the controller has created an entry of the volumes' directory. It may have died before it could mark it.
    async fn has_created(&self, entry: &Attr) -> Result<bool> {
        let names = self.fs.listxattr(&Cred::ROOT, entry.ino).await?;
        Ok(match entry.kind {
            _ if names.iter().any(|name| name == XATTR || name == BEGUN_XATTR) => true,
            _ if entry.uid != 0 => false,
            FileKind::Directory => self.fs.list(&Cred::ROOT, entry.ino).await?.is_empty(),
            kind => kind == FileKind::Regular && entry.size == 0,
        })
    }

    async fn set_record(&self, volume: &Attr, record: &Record) -> Result<()> {
        let stored = serde_json::to_vec(record).expect("it has no map");
        Ok(self.fs.setxattr(&Cred::ROOT, volume.ino, XATTR, &stored, XattrWhen::Always).await?)
    }

    async fn find(&self, id: &VolumeId) -> Result<Attr> {
        self.fs
            .resolve(&Cred::ROOT, &id.path())
            .await
            .map_err(|error| Status::from(error).about(format_args!("/{}", id.path())))
    }

    async fn set_size(&self, volume: &Attr, bytes: u64) -> Result<()> {
        if volume.kind == FileKind::Directory {
            let quota = Quota { hard: Limits { bytes: Some(bytes), inodes: None }, ..Quota::default() };
            return Ok(self.fs.quota().set_directory(volume.ino, quota).await.map(drop)?);
        }
        Ok(self
            .fs
            .set(&Cred::ROOT, volume.ino, SetAttr { size: Some(bytes.max(volume.size)), ..SetAttr::default() })
            .await
            .map(drop)?)
    }

    async fn expand(self: Arc<Self>, request: proto::ExpandVolume) -> Result<proto::Expanded> {
        let (id, wanted) = (VolumeId::parse(&request.volume_id)?, size_of(request.capacity_range.as_ref())?);
        let volume = self.find(&id).await?;
        let record = self.record(&volume).await?.filter(|_| matches!(id, VolumeId::Created(_)));
        let record = record
            .ok_or_else(|| status!(InvalidArgument, "a static volume has no size: use 'forebay fs quota set'"))?;
        let size_bytes = record.size_bytes.max(wanted);
        self.set_size(&volume, size_bytes).await?;
        self.set_record(&volume, &Record { size_bytes, ..record }).await?;
        Ok(proto::Expanded {
            capacity_bytes: size_bytes.cast_signed(),
            node_expansion_required: volume.kind != FileKind::Directory,
        })
    }

    async fn validate(&self, request: proto::Validate) -> Result<proto::Validated> {
        let is_image = self.find(&VolumeId::parse(&request.volume_id)?).await?.kind != FileKind::Directory;
        let message = match is_block(&request.volume_capabilities) {
            Err(status) if request.volume_capabilities.is_empty() => return Err(status),
            Err(status) => status.message,
            Ok(wanted) if wanted != is_image => "the volume has the other volumeMode".into(),
            Ok(_) => String::new(),
        };
        let confirmed =
            message.is_empty().then_some(proto::Confirmed { volume_capabilities: request.volume_capabilities });
        Ok(proto::Validated { confirmed, message })
    }

    /// A snapshot's id is its name, a colon, and the id of its volume.
    async fn create_snapshot(self: Arc<Self>, request: proto::CreateSnapshot) -> Result<proto::CreatedSnapshot> {
        let (name, source_volume_id) = (check_name(&request.name)?, request.source_volume_id);
        if let Some(key) = request.parameters.keys().find(|key| !key.starts_with(create::OF_KUBERNETES)) {
            return Err(status!(InvalidArgument, "a VolumeSnapshotClass has no parameters: remove {key:?}"));
        }
        self.find(&VolumeId::parse(&source_volume_id)?).await?;
        let (cluster, fs) = (self.fs.cluster(), self.fs.id());
        let entry = match found(cluster.find_snapshot(fs, name).await)? {
            Some(entry) => entry,
            None => cluster.create_snapshot(fs, name).await?,
        };
        let (snapshot_id, creation_time) =
            (format!("{name}:{source_volume_id}"), Some(proto::Time { seconds: entry.time_s }));
        Ok(proto::CreatedSnapshot {
            snapshot: Some(proto::Snapshot { snapshot_id, source_volume_id, creation_time, ready_to_use: true }),
        })
    }

    async fn delete_snapshot(self: Arc<Self>, id: String) -> Result<proto::Empty> {
        let name = id.split_once(':').ok_or_else(|| status!(InvalidArgument, "{id:?} is not the id of a snapshot"))?.0;
        if let Some(entry) = found(self.fs.cluster().find_snapshot(self.fs.id(), name).await)? {
            self.fs.cluster().delete_snapshot(entry.id, false).await?;
        }
        Ok(proto::Empty {})
    }
}

impl Plugin for Controller {
    const SERVICE: &'static str = "Controller";

    async fn call(self: Arc<Self>, method: &str, request: Bytes) -> Result<Vec<u8>> {
        let this = self.clone();
        match method {
            "ControllerGetCapabilities" => {
                let snapshots = self.has_snapshots.then_some(CREATE_DELETE_SNAPSHOT);
                encode(Ok(capabilities(
                    [CREATE_DELETE_VOLUME, CLONE_VOLUME, EXPAND_VOLUME].into_iter().chain(snapshots),
                )))
            }
            "CreateVolume" => {
                let request: proto::CreateVolume = decode(request)?;
                self.work.run(request.name.clone(), call(method, &request), this.create(request)).await
            }
            "DeleteVolume" => {
                let request: proto::Id = decode(request)?;
                self.work.run(request.id.clone(), call(method, &request), this.delete(request.id)).await
            }
            "ControllerExpandVolume" => {
                let request: proto::ExpandVolume = decode(request)?;
                self.work.run(request.volume_id.clone(), call(method, &request), this.expand(request)).await
            }
            "ValidateVolumeCapabilities" => encode(self.validate(decode(request)?).await),
            "CreateSnapshot" | "DeleteSnapshot" if !self.has_snapshots => Err(status!(
                Unimplemented,
                "snapshots are off, because each holds the whole filesystem: see the chart's values"
            )),
            "CreateSnapshot" => {
                let request: proto::CreateSnapshot = decode(request)?;
                self.work.run(request.name.clone(), call(method, &request), this.create_snapshot(request)).await
            }
            "DeleteSnapshot" => {
                let request: proto::Id = decode(request)?;
                self.work.run(request.id.clone(), call(method, &request), this.delete_snapshot(request.id)).await
            }
            _ => Err(unknown(method)),
        }
    }

    async fn probe(self: Arc<Self>) -> Result<()> {
        let asked = self.fs.getattr(self.fs.root()).await;
        asked.map(drop).map_err(|error| status!(FailedPrecondition, "filesystem '{}': {error}", self.fs.name()))
    }
}
