use forebay_types::{Cred, ShardId};
use forebay_wire::meta::{MetaReply, ReadOp};

use super::*;
use crate::delegation::tests::World;

const DIR: InodeId = InodeId::ROOT;

fn unlink(name: &'static str) -> MutateOp {
    MutateOp::Unlink { parent: DIR, name: name.into() }
}

/// Acquires the files `a` and `b`, and runs `meanwhile` before the shard's reply arrives. Returns which are in the mirror.
fn acquired(meanwhile: impl FnOnce(&mut World)) -> Vec<bool> {
    let mut world = World::new(1);
    ["a", "b"].into_iter().for_each(|name| world.made(name));
    world.send();
    world.delegation_cache.released_with(DIR).into_iter().for_each(|ino| world.delegation_cache.forget_file(ino));
    let inodes = world.delegation_cache.begin_acquisition(&unlink("a"), usize::MAX, 0, |_| true).unwrap();
    let (shard, opens) = &mut world.shards[0];
    let reply = shard.read(FsId(1), SessionId(7), &Cred::ROOT, &ReadOp::Adopt { inodes: inodes.clone() }, opens);
    let MetaReply::Adopted(files) = reply else { panic!("{reply:?}") };
    meanwhile(&mut world);
    world.delegation_cache.end_acquisition(&files, |_| Some(LeaseMode::Exclusive), |_| true, 0).unwrap();
    inodes.into_iter().map(|ino| world.delegation_cache.has_file(ino)).collect()
}

#[test]
fn a_file_is_acquired_only_while_its_entry_is_in_the_mirror() {
    assert_eq!(acquired(|_| ()), [true, true]);
    assert_eq!(acquired(|world| world.delegation_cache.remove_directory(DIR)), [false, false]);
    let without_b = |world: &mut World| {
        world.delegation_cache.remove_directory(DIR);
        world.at_shard(ShardId(0), unlink("b"));
        world.delegate(DIR);
    };
    assert_eq!(acquired(without_b), [true, false]);
}
