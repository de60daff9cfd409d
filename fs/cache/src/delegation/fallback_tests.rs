use forebay_types::{FsId, LeaseMode, ShardId};
use forebay_wire::meta::Grant;

use super::*;
use crate::delegation::tests::World;

const DIR: InodeId = InodeId::ROOT;

fn mkdir(name: &'static str) -> MutateOp {
    MutateOp::Mkdir { parent: DIR, name: name.into(), mode: 0o755.into() }
}

/// The copy would miss that change.
#[test]
fn a_directory_is_not_delegated_while_the_clients_own_change_of_it_is_in_flight() {
    let mut world = World::new(1);
    world.delegation_cache.remove_directory(DIR);
    world.delegation_cache.begin_fallback(&mkdir("a"));
    world.delegate(DIR);
    assert!(!world.delegation_cache.has_directory(DIR));
    world.delegation_cache.over(&[DIR], true, 0);
    world.delegate(DIR);
    assert!(world.delegation_cache.has_directory(DIR));
}

#[test]
fn a_directory_is_released_if_the_replies_to_its_changes_arrive_out_of_order() {
    for (order, released) in [([0, 1], vec![]), ([1, 0], vec![DIR])] {
        let mut world = World::new(1);
        let answers = [mkdir("a"), mkdir("b")].map(|op| {
            let mut answer = MetaAnswer::from(world.at_shard(ShardId(0), op.clone()));
            let attr = world.shards[0].0.attr(FsId(1), DIR).unwrap().unwrap();
            answer.grants.push(Grant { attr, mode: LeaseMode::Exclusive, for_us: None, after: 0 });
            (op, answer)
        });
        let mut left = Vec::new();
        for (op, answer) in order.map(|n| &answers[n]) {
            left.extend(world.delegation_cache.end_fallback(op, Some(answer), &[DIR]).unwrap());
        }
        assert_eq!(left, released);
    }
}
