use forebay_wire::meta::{LoggedOp, MutateOp, Named, Replay, ReplayedOp};
use forebay_wire::{chunk, cluster, decode, encode, lease, lock, meta, raft, tier};

use super::*;
use crate::samples;

fn check<T: serde::Serialize + serde::de::DeserializeOwned>() {
    let encoded: Vec<Vec<u8>> = samples::<T>().iter().map(encode).collect();
    check_mutations(&encoded.iter().map(Vec::as_slice).collect::<Vec<_>>(), &|body| decode::<T>(body).is_ok());
}

#[test]
fn mutated_requests_do_no_harm() {
    check::<meta::MetaRequest>();
    check::<chunk::ChunkRequest>();
    check::<cluster::ClusterRequest>();
    check::<tier::TierRequest>();
    check::<lease::LeaseRequest>();
    check::<lock::LockRequest>();
    check::<raft::RaftRequest>();
}

#[test]
fn mutated_replies_do_no_harm() {
    check::<meta::MetaAnswer>();
    check::<chunk::ChunkReply>();
    check::<cluster::ClusterReply>();
    check::<tier::TierReply>();
    check::<lease::LeaseReply>();
    check::<lock::LockReply>();
    check::<raft::RaftReply>();
}

#[test]
fn logs_within_logs_do_not_overflow_the_stack() {
    let wrap = |op| {
        let logged = LoggedOp { op, ..samples::<LoggedOp>().remove(0) };
        MutateOp::Replay(Replay { since_ms: 0, ops: vec![ReplayedOp::new(logged, Named::default())] })
    };
    let (once, twice) = (encode(&wrap(MutateOp::MakeRoot)), encode(&wrap(wrap(MutateOp::MakeRoot))));
    let opening = once.iter().zip(&twice).take_while(|(a, b)| a == b).count();
    assert!(decode::<MutateOp>(&once[..opening].repeat(100_000)).is_err());
    assert_eq!(decode(&once), Ok(wrap(MutateOp::MakeRoot)));
}

#[test]
#[should_panic(expected = "the parser reserves")]
fn a_parser_that_trusts_a_length_is_noticed() {
    let reserve =
        |length: &[u8; 4]| std::hint::black_box(Vec::<u8>::with_capacity(u32::from_le_bytes(*length) as usize / 4));
    check_mutations(&[&[1, 0, 0, 0]], &|input| input.first_chunk().map(reserve).is_some());
}
