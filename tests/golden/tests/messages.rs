//! Pins the bytes of every variant of every request and reply, which the previous release sends and expects.

use forebay_golden::{Golden, Line};
use forebay_types::{InodeId, LifetimeClass, PgId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::compat::Request;
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::level::Level;
use forebay_wire::lock::{LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaRequest};
use forebay_wire::raft::{RaftReply, RaftRequest};
use forebay_wire::tier::{TierReply, TierRequest};

/// The samples of release 0.4.0 are the first lines of `golden.jsonl`.
const RELEASED_LINES: usize = 668;
/// The FNV-1a hash of their record names and bytes. Other names are not encoded, and may change.
const RELEASED_HASH: u64 = 0x49c0_b4fb_2c01_956e;

/// Decodes a sample. Returns its bytes as this program encodes them, and its level if it is a request.
fn decode(line: &Line) -> (Vec<u8>, Option<Level>) {
    let bytes = line.bytes();
    macro_rules! decode {
        ($($request:ident),+; $($reply:ident),+) => {
            match line.record.as_str() {
                $(stringify!($request) => {
                    let request: $request = forebay_wire::decode(&bytes).unwrap();
                    (forebay_wire::encode(&request), Some(request.level()))
                })+
                $(stringify!($reply) => {
                    let reply: $reply = forebay_wire::decode(&bytes).unwrap();
                    (forebay_wire::encode(&reply), None)
                })+
                other => panic!("{other} is not a message"),
            }
        };
    }
    decode!(
        ChunkRequest, ClusterRequest, LeaseRequest, LockRequest, MetaRequest, RaftRequest, TierRequest;
        ChunkReply, ClusterReply, LeaseReply, LockReply, MetaAnswer, RaftReply, TierReply
    )
}

#[test]
fn golden_bytes_of_messages() {
    let mut golden = Golden::open();
    macro_rules! check {
        ($($message:ident),+) => {$(
            golden.check(stringify!($message), forebay_wire::encode::<$message>, |bytes| forebay_wire::decode(bytes));
        )+};
    }
    // A variant gets one sample, in the first message that has it, and the test of levels looks at requests.
    check!(ChunkRequest, ClusterRequest, LeaseRequest, LockRequest, MetaRequest, RaftRequest, TierRequest);
    check!(ChunkReply, ClusterReply, LeaseReply, LockReply, MetaAnswer, RaftReply, TierReply);
    golden.finish();
}

#[test]
fn the_messages_of_the_previous_release_keep_their_bytes() {
    let golden = Golden::open();
    let released = &golden.lines()[..RELEASED_LINES];
    let text = released.iter().flat_map(|line| line.record.bytes().chain(line.hex.bytes()));
    let hash =
        text.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    assert_eq!(
        hash, RELEASED_HASH,
        "a released line of golden.jsonl has changed: restore it, and only append variants"
    );
    for line in released {
        assert_eq!(decode(line).0, line.bytes(), "{line:?}");
    }
}

/// [`golden_bytes_of_messages`] demands a sample of each new variant, which then follows the released ones.
#[test]
fn exactly_the_requests_that_the_previous_release_lacks_need_the_newest_level() {
    for (index, line) in Golden::open().lines().iter().enumerate() {
        let Some(level) = decode(line).1 else { continue };
        let is_new = index >= RELEASED_LINES;
        assert_eq!(level == Level::NEWEST, is_new, "correct the level of {:?} in fs/wire/src/compat.rs", line.covers);
    }
}

/// The samples treat ids as plain numbers.
#[test]
fn ids_keep_their_bit_fields() {
    assert_eq!(forebay_wire::encode(&InodeId::new(ShardId(7), 9)), [0x87, 0x48]);
    let stripe = StripeId::new(PgId(3), ShardId(1), LifetimeClass::Dataset, 77);
    assert_eq!(forebay_wire::encode(&stripe), b"\xcd\x80\x80\x80\x80\x80\x80\x80\x80\x80\x84\x88\x80\x60");
}
