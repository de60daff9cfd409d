//! One mutation that creates several imported files.

use forebay_types::{Cred, Errno, InodeId, Location, ObjectRef, ShardId, TierId, Timestamp, limits};
use forebay_wire::meta::{MetaReply, MutateOp, NewContent, NewFile, ReadOp};

use super::extent;
use crate::tests::world::{World, entry};

const S0: ShardId = ShardId(0);
const ROOT: Cred = Cred::ROOT;

fn create_all(names: &[&str]) -> MutateOp {
    let file = |name: &&str| {
        let (key, etag) = ((*name).to_owned(), "v1".into());
        let object = ObjectRef { tier: TierId(1), key, etag, object_bytes: 100, offset: 0 };
        let (mtime, extents) = (Timestamp { secs: 5, nanos: 0 }, vec![extent(0, 100, Location::Object(object))]);
        let content = NewContent { uid: 7, gid: 8, mtime, size: 100, extents, sealed: true };
        NewFile { parent: InodeId::ROOT, name: (*name).to_owned().into(), mode: 0o440, content }
    };
    MutateOp::CreateAll { files: names.iter().map(file).collect() }
}

fn lookup(world: &mut World, name: &'static str) -> Result<MetaReply, Errno> {
    world.read(&ROOT, S0, &ReadOp::Lookup { parent: InodeId::ROOT, name: name.into() })
}

#[test]
fn files_get_their_owner_mode_and_cold_data() {
    let mut world = World::new(1, 1);
    assert_eq!(world.ok(&ROOT, S0, create_all(&["a", "b"])), MetaReply::Done);
    for name in ["a", "b"] {
        let ino = entry(&lookup(&mut world, name).unwrap());
        let attr = world.attr(ino);
        assert_eq!((attr.uid, attr.gid, attr.mode, attr.cold_bytes, attr.mtime.secs), (7, 8, 0o440, 100, 5));
    }
    world.check();
}

#[test]
fn refused_batch_creates_nothing() {
    let mut world = World::new(1, 1);
    world.create(&ROOT, InodeId::ROOT, "taken", 0o644);
    assert_eq!(world.errno(&ROOT, S0, create_all(&["a", "taken"])), Some(Errno::Exists));
    assert_eq!(world.errno(&ROOT, S0, create_all(&["a", "a"])), Some(Errno::Exists));
    assert_eq!(world.errno(&ROOT, S0, create_all(&["a"; limits::FILES_PER_COMMIT + 1])), Some(Errno::Invalid));
    let user = Cred { uid: 7, gid: 8, groups: Vec::new() };
    assert!(matches!(world.errno(&user, S0, create_all(&["a"])), Some(Errno::Access | Errno::NotPermitted)));
    assert_eq!(lookup(&mut world, "a"), Err(Errno::NoEntry));
    world.check();
}
