//! Which files an open prefetch (`OpenNext`) selects.

use bytes::Bytes;
use forebay_types::{Cred, Errno, InodeId, SessionId, ShardId, Timestamp, limits};
use forebay_wire::meta::{MetaReply, ReadOp};

use super::world::{FS, World};
use crate::leader::lease::{Exclusive, LeasePriority};
use crate::{LeaseTable, PendingFlushes, Requester, try_read};

const TOP: InodeId = InodeId::ROOT;

/// The files that a prefetch starting at `after` opens for `cred`.
fn next(world: &mut World, cred: &Cred, after: &str, limit: u32) -> Result<Vec<(Bytes, InodeId)>, Errno> {
    world.now.secs += 1;
    let (after, turn) = (Bytes::copy_from_slice(after.as_bytes()), world.now.secs as u64);
    match world.read(cred, ShardId(0), &ReadOp::OpenNext { dir: TOP, after, limit, turn, heard: 0 })? {
        MetaReply::Opened(files) => Ok(files.into_iter().map(|file| (file.name, file.attr.ino)).collect()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn prefetch_selects_readable_unopened_files_in_order() {
    let (root, user) = (Cred::ROOT, Cred { uid: 7, gid: 7, groups: vec![] });
    let mut world = World::new(1, 1);
    let names = ["d", "c", "b", "a", "e"];
    let modes = [0o644, 0o644, 0o600, 0o644, 0o644];
    let files: Vec<InodeId> =
        names.iter().zip(modes).map(|(name, mode)| world.create(&root, TOP, name, mode)).collect();
    world.mkdir(&root, TOP, "directory", 0o755);
    let named = |places: &[usize]| places.iter().map(|n| (names[*n].into(), files[*n])).collect::<Vec<_>>();
    assert_eq!(next(&mut world, &root, "d", 100), Ok(named(&[1, 2, 3, 4])), "in the order in which they were made");
    assert_eq!(next(&mut world, &user, "d", 100), Ok(named(&[1, 3, 4])));
    assert_eq!(next(&mut world, &root, "c", 2), Ok(named(&[2, 3])));
    assert_eq!(next(&mut world, &root, "d", 0), Ok(vec![]));
    assert_eq!(next(&mut world, &root, "gone", 100), Err(Errno::NoEntry));
    world.read(&root, ShardId(0), &ReadOp::Open { ino: files[3], read: true, write: false, turn: 0 }).unwrap();
    assert_eq!(next(&mut world, &root, "c", 100), Ok(named(&[2, 4, 0])));
    let host = &mut world.hosts[0];
    host.opens.opened(FS, SessionId(9), files[4]);
    assert_eq!(next(&mut world, &root, "c", 100), Ok(named(&[2, 0])), "another session writes the last");
    for n in 0..limits::FILES_PER_OPENING {
        world.create(&root, TOP, &format!("more{n}"), 0o644);
    }
    assert_eq!(next(&mut world, &root, "e", u32::MAX).unwrap().len(), limits::FILES_PER_OPENING - 1, "and a directory");
}

#[test]
fn prefetch_revokes_writers_together_and_waits_for_all() {
    let (writer, reader) = (SessionId(8), SessionId(9));
    let mut world = World::new(1, 1);
    let files = ["a", "b", "c"].map(|name| world.create(&Cred::ROOT, TOP, name, 0o644));
    let host = &mut world.hosts[0];
    let mut table = LeaseTable::default();
    for session in [writer, reader] {
        table.introduce(session, 1, &[], 0).unwrap();
        host.opens.introduce(FS, session, 1, &[]);
    }
    for file in &files[1..] {
        assert_eq!(table.exclusive((FS, *file), writer, LeasePriority::Required, 0), Exclusive::Granted);
    }
    let by = Requester { fs: FS, session: reader, cred: &Cred::ROOT };
    let op = ReadOp::OpenNext { dir: TOP, after: "a".into(), limit: 100, turn: 1, heard: 0 };
    let mut pending_flushes = PendingFlushes::default();
    let mut look = |table: &mut LeaseTable, pending_flushes: &mut PendingFlushes| {
        try_read(&host.shard, &mut host.opens, table, (0, Timestamp::default()), by, &op, pending_flushes).unwrap()
    };
    assert_eq!(look(&mut table, &mut pending_flushes), None);
    assert_eq!(pending_flushes, PendingFlushes::of(&files[1..]));
    let asked = table.revokes(writer, 1).unwrap().1;
    assert_eq!(asked.iter().map(|revoke| revoke.ino).collect::<Vec<_>>(), files[1..]);
    table.give(writer, (FS, files[1]), asked[0].keep, asked[0].number);
    assert_eq!(look(&mut table, &mut pending_flushes), None);
    assert_eq!(pending_flushes, PendingFlushes::of(&files[2..]));
    table.give(writer, (FS, files[2]), asked[1].keep, asked[1].number);
    let Some(MetaReply::Opened(opened)) = look(&mut table, &mut pending_flushes).map(|answer| answer.reply) else {
        panic!()
    };
    assert_eq!(opened.iter().map(|file| file.attr.ino).collect::<Vec<_>>(), files[1..]);
}
