//! Tests of reading a cold file that is evicted again right after its recall.

use std::sync::Mutex;
use std::time::Duration;

use forebay_net::{Handler, PeerInfo};
use forebay_types::{Attr, InodeId, LifetimeClass, ObjectRef, ShardId, TierId};
use forebay_wire::frame::Service;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaError, MetaReply, MetaRequest, ReadOp};
use forebay_wire::tier::{Progress, TaskState, TierReply, TierRequest};

use super::*;
use crate::Filesystem;
use crate::read::extent_cache::tests::attr;
use crate::shard::tests::{cluster_answer, cluster_of};

const CONTENT: &[u8] = b"what was cold";
const FILE_BYTES: u64 = 4 * RECALL_BYTES;
/// The range of the content. The rest of the file is a hole.
const COLD: ByteRange = ByteRange { offset: RECALL_BYTES + 4096, len: CONTENT.len() as u64 };
const AROUND: ByteRange = ByteRange { offset: RECALL_BYTES, len: RECALL_BYTES };

fn file() -> InodeId {
    InodeId::new(ShardId(0), 7)
}

/// The shard and the mover of one file.
struct Host {
    /// A recall of more bytes than this takes so long that the data is evicted again before it ends.
    outruns_evictor: u64,
    recalls: Mutex<Vec<ByteRange>>,
}

impl Host {
    fn extents(&self) -> MetaReply {
        let is_hot = self.recalls.lock().unwrap().last().is_some_and(|recall| recall.len <= self.outruns_evictor);
        let object =
            ObjectRef { tier: TierId(1), key: "k".into(), etag: "e".into(), object_bytes: COLD.len, offset: 0 };
        let location = if is_hot { Location::Inline(CONTENT.into()) } else { Location::Object(object) };
        let (attr, extents) = (Attr { ino: file(), ..attr(1, FILE_BYTES) }, vec![Extent { range: COLD, location }]);
        MetaReply::Extents { attr, extents, covered_to: u64::MAX, class: LifetimeClass::Dataset }
    }

    fn recall(&self, request: TierRequest) -> TierReply {
        let TierRequest::Start { spec, .. } = request else { panic!("{request:?} of a task that is done") };
        let TaskSpec::Recall { range: Some(range), .. } = *spec else { panic!("{spec:?} for a read") };
        self.recalls.lock().unwrap().push(range);
        let (state, bytes) = (TaskState::Done, range.len);
        let (done_bytes, moved_bytes, saved_bytes) = (bytes, bytes, 0);
        let done = Progress { version: 1, state, files: 1, done_files: 1, bytes, done_bytes, moved_bytes, saved_bytes };
        TierReply::Progress(done)
    }
}

#[async_trait::async_trait]
impl Handler for Host {
    async fn handle(&self, _: &PeerInfo, to: Service, body: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        let answer = match to {
            Service::Cluster => cluster_answer(&body),
            Service::Tier => forebay_wire::encode(&self.recall(forebay_wire::decode(&body).unwrap())),
            Service::Meta => {
                let reply = match forebay_wire::decode::<MetaRequest>(&body).unwrap().call {
                    MetaCall::Read { op: ReadOp::Extents { .. }, .. } => self.extents(),
                    MetaCall::Read { op: ReadOp::Lookup { .. }, .. } => {
                        MetaReply::Error(MetaError::Posix(Errno::NoEntry))
                    }
                    MetaCall::Read { op: ReadOp::Statfs, .. } => MetaReply::Statfs(Default::default()),
                    MetaCall::Read { op: ReadOp::Quotas { .. }, .. } => MetaReply::Quotas(Vec::new()),
                    _ => MetaReply::Introduced { number: 1, exclusive: Vec::new(), lost: Vec::new() },
                };
                forebay_wire::encode(&MetaAnswer::from(reply))
            }
            // No leases are granted, so there are no revocations to deliver.
            _ => std::future::pending().await,
        };
        (answer, Bytes::new())
    }
}

/// Reads the content, and returns the result and the ranges that were recalled.
async fn read_cold(outruns_evictor: u64, timeout: Duration) -> (Result<Bytes, ClientError>, Vec<ByteRange>) {
    let host = Arc::new(Host { outruns_evictor, recalls: Mutex::default() });
    let (cluster, _server) = cluster_of(host.clone(), timeout).await;
    let fs = Filesystem::mount(&cluster, "scratch", "c").await.unwrap();
    let read = fs.read(file(), COLD.offset, COLD.len as u32).await;
    (read, std::mem::take(&mut *host.recalls.lock().unwrap()))
}

#[tokio::test]
async fn cold_read_recalls_a_widened_range() {
    let (read, recalls) = read_cold(u64::MAX, Duration::from_secs(20)).await;
    assert_eq!((&read.unwrap()[..], &recalls[..]), (CONTENT, &[AROUND][..]));
}

#[tokio::test]
async fn repeated_eviction_narrows_the_recall() {
    let (read, recalls) = read_cold(COLD.len, Duration::from_secs(20)).await;
    assert_eq!((&read.unwrap()[..], &recalls[..]), (CONTENT, &[AROUND, AROUND, COLD][..]));
}

#[tokio::test]
async fn read_of_always_evicted_data_times_out_with_reason() {
    let (read, recalls) = read_cold(0, Duration::from_secs(2)).await;
    let error = read.unwrap_err();
    assert!(matches!(&error, ClientError::TimedOut { reason, .. } if reason.contains("being moved")), "{error}");
    assert_eq!(recalls[..2], [AROUND, AROUND]);
    assert!(recalls[2..].iter().all(|recall| *recall == COLD), "{recalls:?}");
}
