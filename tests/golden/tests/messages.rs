//! Pins the bytes of every variant of every request and reply, which programs of earlier releases send and expect.

use forebay_golden::Golden;
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::lock::{LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaRequest};
use forebay_wire::raft::{RaftReply, RaftRequest};
use forebay_wire::tier::{TierReply, TierRequest};

#[test]
fn golden_bytes_of_messages() {
    let mut golden = Golden::open();
    macro_rules! check {
        ($($message:ident),+) => {$(
            golden.check(stringify!($message), forebay_wire::encode::<$message>, |bytes| forebay_wire::decode(bytes));
        )+};
    }
    check!(ChunkRequest, ClusterRequest, LeaseRequest, LockRequest, MetaRequest, RaftRequest, TierRequest);
    check!(ChunkReply, ClusterReply, LeaseReply, LockReply, MetaAnswer, RaftReply, TierReply);
    golden.finish();
}
