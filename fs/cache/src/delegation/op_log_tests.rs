//! Tests of reservations in the log, and of the size of its batches.

use forebay_types::{ByteRange, Cred, Owner};
use forebay_wire::meta::{Allowance, Budget, QuotaChange};

use super::*;
use crate::delegation::LocalResult;
use crate::delegation::tests::World;

const MOST: u64 = limits::LOGGED_RESERVE_BYTES;
const PLENTY: u64 = limits::LOGGED_RESERVE_FREE_BYTES;
const OWNER: Owner = Owner::User(0);

fn world_with_file() -> (World, InodeId) {
    let mut world = World::new(1);
    world.made("a");
    let ino = world.delegation_cache.find(InodeId::ROOT, b"a").unwrap();
    (world, ino)
}

fn reserve(world: &mut World, ino: InodeId, (offset, len): (u64, u64), free_bytes: u64) -> LocalResult {
    let range = ByteRange::new(offset, len);
    let op = MutateOp::Reserve { ino, range, zero: false, keep_size: true, drop_privileges: false, free_bytes };
    world.delegation_cache.run(true, &Cred::ROOT, &op, 5)
}

fn allocated(result: LocalResult) -> u64 {
    let LocalResult::Answer(MetaReply::Attr(attr)) = result else { panic!("{result:?}") };
    attr.allocated_bytes
}

#[test]
fn only_small_reservations_with_plenty_of_space_are_logged() {
    let (mut world, ino) = world_with_file();
    assert_eq!(reserve(&mut world, ino, (0, MOST + 1), PLENTY), LocalResult::Nothing);
    assert_eq!(reserve(&mut world, ino, (0, MOST), PLENTY - 1), LocalResult::Nothing);
    assert_eq!(allocated(reserve(&mut world, ino, (0, MOST), PLENTY)), MOST);
    assert_eq!(world.send(), [BatchOutcome::Done]);
    assert_eq!(world.usage(ShardId(0), &[OWNER])[0].used.bytes, MOST);
}

#[test]
fn unacknowledged_reservations_are_bounded() {
    let (mut world, ino) = world_with_file();
    for n in 0..RESERVE_FULL_BYTES / MOST {
        assert_eq!(allocated(reserve(&mut world, ino, (n * MOST, MOST), PLENTY)), (n + 1) * MOST);
    }
    let next = (RESERVE_FULL_BYTES, MOST);
    assert_eq!(reserve(&mut world, ino, next, PLENTY), LocalResult::Full);
    // Other operations go on.
    world.made("b");
    assert_eq!(world.send(), [BatchOutcome::Done]);
    assert_eq!(allocated(reserve(&mut world, ino, next, PLENTY)), RESERVE_FULL_BYTES + MOST);
}

#[test]
fn owner_near_its_quota_reserves_on_the_shard() {
    let (mut world, ino) = world_with_file();
    let budget = Budget { bytes: Some(Allowance { up_to: 4 * MOST, is_last: false }), inodes: None };
    let change = QuotaChange::Share { owner: OWNER, after: 0, budget: Some(budget) };
    assert_eq!(world.at_shard(ShardId(0), MutateOp::Quota(change)), MetaReply::Done);
    assert_eq!(world.send(), [BatchOutcome::Done]);
    assert_eq!(reserve(&mut world, ino, (0, MOST), PLENTY), LocalResult::Nothing);
}

#[test]
fn batches_fit_a_message_however_many_groups_their_caller_has() {
    let (mut world, ino) = world_with_file();
    let cred = Cred { groups: (1 << 30..).take(2000).collect(), ..Cred::ROOT };
    let set = forebay_wire::meta::SetAttr { mode: Some(0o600), ..Default::default() };
    for _ in 0..limits::OPS_PER_LOG_MESSAGE {
        allocated(world.delegation_cache.run(true, &cred, &MutateOp::SetAttr { ino, set: set.clone() }, 5));
    }
    let (_, batch) = world.delegation_cache.next_batches().remove(0);
    assert!(batch.ops.len() > 1 && forebay_wire::encoded_bytes(&batch.ops) < 2 * BYTES_PER_MESSAGE);
}
