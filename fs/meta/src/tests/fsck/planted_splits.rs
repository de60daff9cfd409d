//! Injected damage to split directories.

use bytes::Bytes;
use forebay_types::{FileKind, InodeId, ShardId};
use forebay_wire::meta::{DirEntry, Finding, FsckHold, Held};

use super::{ROOT, assert_clean, assert_repaired};
use crate::namespace::split::Names;
use crate::record::{CookieRecord, Counters, Dentry, Inode, TxnRecord, decode};
use crate::tests::world::{FS, World};

/// The split threshold, in entries.
const FEW: u64 = 20;
const FILES: usize = 60;

/// A split directory that contains files and subdirectories.
fn split() -> (World, InodeId, Vec<InodeId>) {
    let mut world = World::splitting(4, 5, FEW);
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o755);
    for n in 0..FILES {
        world.make_file(&ROOT, dir, &format!("f{n:02}")).unwrap();
    }
    for n in 0..8 {
        let sub = world.make_dir(dir, &format!("s{n}")).unwrap();
        world.make_file(&ROOT, sub, "leaf").unwrap();
    }
    world.settle();
    assert!(world.learn(dir));
    assert_clean(&mut world);
    let parts = world.layouts[&dir].parts.clone();
    (world, dir, parts)
}

fn change_inode(world: &mut World, ino: InodeId, change: impl FnOnce(&mut Inode)) {
    let mut rows = world.rows(ino.shard());
    rows.change(rows.keys.inode(FS, ino), change);
}

/// The first file in a partition.
fn a_file(world: &mut World, dir: InodeId, part: InodeId) -> (String, Dentry) {
    let name = (0..FILES).map(|n| format!("f{n:02}")).find(|name| world.place(dir, name) == part).unwrap();
    let rows = world.rows(part.shard());
    let dentry = decode("dentry", &rows.get(&rows.keys.dentry(FS, part, name.as_bytes())).unwrap()).unwrap();
    (name, dentry)
}

#[test]
fn entry_in_wrong_partition_goes_to_lost_and_found() {
    let (mut world, dir, parts) = split();
    let (name, dentry) = a_file(&mut world, dir, parts[1]);
    let text = Bytes::copy_from_slice(name.as_bytes());
    for (part, there) in [(parts[1], false), (parts[2], true)] {
        let mut rows = world.rows(part.shard());
        let (by_name, by_place) =
            (rows.keys.dentry(FS, part, name.as_bytes()), rows.keys.cookie(FS, part, dentry.cookie));
        if there {
            rows.put(by_name, &dentry);
            rows.put(by_place, &CookieRecord { name: text.clone(), ino: dentry.ino, kind: dentry.kind });
        } else {
            rows.delete(by_name);
            rows.delete(by_place);
        }
        change_inode(&mut world, part, |inode| {
            inode.attr.size = if there { inode.attr.size + 1 } else { inode.attr.size - 1 };
        });
    }
    assert_repaired(&mut world, |f| matches!(f, Finding::StrayName { dir, .. } if *dir == parts[2]));
    let lost = world.look_up(InodeId::ROOT, "lost+found").unwrap();
    assert_eq!(world.look_up(lost, &dentry.ino.0.to_string()), Ok(dentry.ino));
    world.check_tree();
}

#[test]
fn orphaned_partitions_go_to_lost_and_found() {
    let (mut world, dir, parts) = split();
    let own = world.attr(dir).size;
    change_inode(&mut world, dir, |inode| {
        inode.names = Names::Whole;
        inode.attr.parts = 0;
        inode.attr.version += 1;
    });
    world.layouts.clear();
    assert_repaired(&mut world, |f| matches!(f, Finding::LonePart { dir: of, .. } if *of == dir));
    let lost = world.look_up(InodeId::ROOT, "lost+found").unwrap();
    let mut found = own as usize;
    for part in &parts[1..] {
        assert_eq!(world.look_up(lost, &part.0.to_string()), Ok(*part));
        found += world.names(*part).len();
    }
    assert_eq!(found, FILES + 8);
    world.check_tree();
}

#[test]
fn partition_with_lost_inode_keeps_entries() {
    let (mut world, dir, parts) = split();
    let before: Vec<DirEntry> = world.list(dir, 100, &mut |_| {});
    let mut rows = world.rows(parts[2].shard());
    rows.delete(rows.keys.inode(FS, parts[2]));
    assert_repaired(&mut world, |f| matches!(f, Finding::MissingPart { part, .. } if *part == parts[2]));
    assert_eq!(world.list(dir, 100, &mut |_| {}), before);
    assert_eq!(world.attr(parts[2]).mode, 0o755);
    world.make_file(&ROOT, dir, "after").unwrap();
    world.check_tree();
}

#[test]
fn lost_partition_is_recreated_and_files_are_kept() {
    let (mut world, dir, parts) = split();
    let part = parts[3];
    let mut rows = world.rows(part.shard());
    for table in *b"DKI" {
        let of_part: Vec<_> =
            rows.all(table).into_iter().map(|(key, _)| key).filter(|key| crate::key::ino_of(key) == part).collect();
        of_part.into_iter().for_each(|key| rows.delete(key));
    }
    assert_repaired(&mut world, |f| matches!(f, Finding::MissingPart { part: of, .. } if *of == part));
    let lost = world.look_up(InodeId::ROOT, "lost+found").unwrap();
    let (kept, left) = (world.names(lost).len(), world.names(dir).len());
    assert!(kept > 5, "{kept}");
    assert_eq!(kept + left, FILES + 8);
    world.check_tree();
}

#[test]
fn partition_permissions_are_reset_from_directory() {
    let (mut world, _, parts) = split();
    change_inode(&mut world, parts[1], |inode| {
        inode.attr.mode = 0o777;
        inode.quota_dir = Some(InodeId::ROOT);
    });
    assert_repaired(&mut world, |f| matches!(f, Finding::PartDiffers { part, .. } if *part == parts[1]));
    assert_eq!(world.attr(parts[1]).mode, 0o755);
}

#[test]
fn split_with_lost_transaction_resumes() {
    for windows in [0, 3, 9, 20] {
        let mut world = World::splitting(4, 7, FEW);
        let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o755);
        for n in 0..FEW + 5 {
            world.make_file(&ROOT, dir, &format!("f{n:02}")).unwrap();
        }
        let shard = dir.shard();
        let held = |world: &mut World| {
            let rows = world.rows(shard);
            let inode: Inode = decode("inode", &rows.get(&rows.keys.inode(FS, dir)).unwrap()).unwrap();
            match inode.names {
                Names::Split(split) => split.txn,
                _ => None,
            }
        };
        while held(&mut world).is_none() {
            world.happen();
        }
        for _ in 0..windows {
            world.happen();
        }
        let Some(txn) = held(&mut world) else { continue };
        let mut rows = world.rows(shard);
        let key = rows.keys.txn(txn.number);
        let _: TxnRecord = decode("transaction", &rows.get(&key).unwrap()).unwrap();
        rows.delete(key);
        rows.change(rows.keys.counters(), |counters: &mut Counters| counters.active_txns -= 1);
        world.settle();
        let hold = FsckHold { fs: FS, what: Held::Split { ino: dir }, txn };
        let found = world.fsck(true).findings;
        assert!(found.iter().any(|(finding, _)| *finding == Finding::LostHold(hold.clone())), "{windows}: {found:?}");
        world.settle();
        assert!(world.learn(dir) && world.layouts[&dir].until.is_none(), "{windows}");
        world.fsck(true);
        world.settle();
        assert_clean(&mut world);
        assert_eq!(world.names(dir).len() as u64, FEW + 5, "{windows}");
        world.check_tree();
    }
}

#[test]
fn repaired_parent_is_directory_not_partition() {
    let (mut world, dir, _) = split();
    let sub = world.look_up(dir, "s1").unwrap();
    change_inode(&mut world, sub, |inode| inode.parent = InodeId::ROOT);
    assert_repaired(&mut world, |f| matches!(f, Finding::WrongParent { found, .. } if *found == dir));
    assert_eq!(world.look_up(sub, ".."), Ok(dir));
    let kind = FileKind::Directory;
    let place = world.place(dir, "s1");
    assert_eq!(world.hosts[usize::from(place.shard().0)].shard.find(FS, place, b"s1").unwrap(), Some((sub, kind)));
    assert_eq!(world.rows(ShardId(0)).all(b'M'), []);
}
