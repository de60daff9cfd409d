//! Checks reserved space against a model that records the state of every byte.

use forebay_types::{ByteRange, Cred, Errno, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp, SetAttr};
use proptest::prelude::*;

use super::capacity::{set_capacity, write};
use super::fsck::assert_clean;
use super::world::World;

const ROOT: Cred = Cred::ROOT;
const SHARD: ShardId = ShardId(0);

fn reserve(ino: InodeId, range: ByteRange, zero: bool, free_bytes: u64) -> MutateOp {
    MutateOp::Reserve { ino, range, zero, keep_size: !zero, drop_privileges: false, free_bytes }
}

/// The shard's allocated bytes, and the unused reserved ones among them.
fn totals(world: &mut World) -> (u64, u64) {
    let Ok(MetaReply::Statfs(part)) = world.read(&ROOT, SHARD, &ReadOp::Statfs) else { panic!("no usage") };
    (part.total_bytes, part.free_bytes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reserved_bytes_follow_the_model(steps in prop::collection::vec((0..5_u8, 0..60_usize, 1..40_usize), 1..25)) {
        let mut world = World::new(1, 1);
        let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
        let (mut written, mut reserved) = ([false; 100], [false; 100]);
        for (kind, offset, len) in steps {
            let (range, bytes) = (ByteRange::new(offset as u64, len as u64), offset..offset + len);
            match kind {
                0 => {
                    prop_assert_eq!(write(&mut world, ino, range.offset, range.len), None);
                    written[bytes].fill(true);
                }
                1 | 2 => {
                    let needed = bytes.clone().filter(|at| !written[*at] && !reserved[*at]).count() as u64;
                    if needed > 0 {
                        let refused = world.errno(&ROOT, SHARD, reserve(ino, range, kind == 2, needed - 1));
                        prop_assert_eq!(refused, Some(Errno::NoSpace));
                    }
                    world.ok(&ROOT, SHARD, reserve(ino, range, kind == 2, needed));
                    reserved[bytes.clone()].fill(true);
                    if kind == 2 {
                        written[bytes].fill(false);
                    }
                }
                3 => {
                    let punch = MutateOp::Fallocate { ino, range, zero: true, keep_size: true, drop_privileges: false };
                    world.ok(&ROOT, SHARD, punch);
                    written[bytes.clone()].fill(false);
                    reserved[bytes].fill(false);
                }
                _ => {
                    if range.offset <= world.attr(ino).size {
                        written[offset..].fill(false);
                        reserved[offset..].fill(false);
                    }
                    let set = SetAttr { size: Some(range.offset), ..SetAttr::default() };
                    world.ok(&ROOT, SHARD, MutateOp::SetAttr { ino, set });
                }
            }
            let allocated = (0..100).filter(|at| written[*at] || reserved[*at]).count() as u64;
            let unused = (0..100).filter(|at| !written[*at] && reserved[*at]).count() as u64;
            prop_assert_eq!((world.attr(ino).allocated_bytes, totals(&mut world)), (allocated, (allocated, unused)));
            world.check();
        }
        world.ok(&ROOT, SHARD, MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() });
        world.settle();
        prop_assert_eq!(totals(&mut world), (0, 0));
        world.check();
    }
}

#[test]
fn a_full_filesystem_takes_writes_into_reserved_ranges_only() {
    let mut world = World::new(2, 1);
    let [first, second] = ["a", "b"].map(|name| world.create(&ROOT, InodeId::ROOT, name, 0o644));
    set_capacity(&mut world, 1000);
    let op = |ino, len| reserve(ino, ByteRange::new(0, len), false, u64::MAX);
    assert_eq!(world.errno(&ROOT, SHARD, op(first, 600)), None);
    assert_eq!(world.errno(&ROOT, SHARD, op(second, 600)), Some(Errno::NoSpace));
    assert_eq!(write(&mut world, second, 0, 400), None);
    assert_eq!(write(&mut world, second, 400, 1), Some(Errno::NoSpace));
    assert_eq!(write(&mut world, first, 0, 500), None);
    assert!(!world.hosts[0].shard.is_mostly_reserved(super::world::FS, first));
    let adopted = world.read(&ROOT, SHARD, &ReadOp::Adopt { inodes: vec![first, second] });
    assert!(matches!(adopted, Ok(MetaReply::Adopted(files)) if files.len() == 1 && files[0].0 == second));
    assert_clean(&mut world);
}
