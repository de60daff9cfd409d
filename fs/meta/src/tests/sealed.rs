//! Immutable (sealed) files.

use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, Location, ShardId};
use forebay_wire::meta::{MutateOp, NewContent, NewNode, ReadOp, SetAttr};

use super::world::{World, entry, make};

const SHARD: ShardId = ShardId(0);

#[test]
fn immutable_file_rejects_only_data_changes() {
    for sealed in [false, true] {
        let mut world = World::new(1, 1);
        let (owner, range) = (Cred { uid: 7, gid: 7, groups: Vec::new() }, ByteRange::new(0, 3));
        let bytes = || vec![Extent { range, location: Location::Inline("abc".into()) }];
        let [ino, from] = ["file", "other"].map(|name| {
            let mut op = make(InodeId::ROOT, name, NewNode::File, 0o666);
            let MutateOp::Create { content, .. } = &mut op else { unreachable!() };
            *content =
                Some(Box::new(NewContent { uid: 7, gid: 7, mtime: world.now, size: 3, extents: bytes(), sealed }));
            entry(&world.ok(&Cred::ROOT, SHARD, op))
        });
        let refusal = sealed.then_some(Errno::NotPermitted);
        let exchange = MutateOp::Exchange { ino, expect: bytes(), replace: bytes(), receipts: Vec::new(), xattr: None };
        assert_eq!(world.errno(&owner, SHARD, exchange.clone()), refusal);
        world.ok(&Cred::ROOT, SHARD, exchange);
        let (drop_privileges, receipts) = (false, Vec::new());
        let changes = [
            MutateOp::Commit {
                ino,
                extents: bytes(),
                receipts,
                size_at_least: 3,
                touch: None,
                drop_privileges,
                behind: false,
            },
            MutateOp::Fallocate { ino, range, zero: true, keep_size: true, drop_privileges },
            MutateOp::CopyRange { from, range, to: ino, to_offset: 0, drop_privileges },
            MutateOp::SetAttr { ino, set: SetAttr { size: Some(9), ..SetAttr::default() } },
        ];
        for cred in [&owner, &Cred::ROOT] {
            for change in &changes {
                assert_eq!(world.errno(cred, SHARD, change.clone()), refusal, "{change:?}");
            }
            let open = |write| ReadOp::Open { ino, read: true, write, turn: 1 };
            assert_eq!(world.read(cred, SHARD, &open(true)).err(), refusal);
            world.read(cred, SHARD, &open(false)).unwrap();
        }
        world.ok(&owner, SHARD, MutateOp::SetAttr { ino, set: SetAttr { mode: Some(0o600), ..SetAttr::default() } });
        assert_eq!(world.attr(ino).sealed, sealed);
        world.ok(&Cred::ROOT, SHARD, MutateOp::Unlink { parent: InodeId::ROOT, name: "other".into() });
        world.settle();
        world.check();
    }
}
