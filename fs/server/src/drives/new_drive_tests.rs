use forebay_env::MemoryKv;
use forebay_types::{DriveId, Epoch, Geometry, HostId};
use forebay_wire::map::{DriveEntry, DriveHealth, DriveState, Settings};

use super::*;

const SIZE: u64 = 17 << 20;

/// A map in which the host has these drives.
fn map_with(drives: &[Uuid]) -> ClusterMap {
    let entry = |uuid: &Uuid| DriveEntry {
        class: Default::default(),
        id: DriveId(7),
        host: HostId(1),
        uuid: *uuid,
        capacity_bytes: SIZE,
        state: DriveState::Active,
        draining: false,
        health: DriveHealth::Well,
    };
    ClusterMap {
        cluster: Uuid([5; 16]),
        name: "test".into(),
        epoch: Epoch(1),
        geometry: Geometry { data: 1, parity: 0 },
        hosts: Vec::new(),
        drives: drives.iter().map(entry).collect(),
        groups: Vec::new(),
        shards: Vec::new(),
        filesystems: Vec::new(),
        tiers: Vec::new(),
        settings: Settings::default(),
    }
}

fn spec(path: &Path, size_bytes: u64) -> DriveSpec {
    DriveSpec { path: path.into(), size_bytes }
}

#[test]
fn new_drive_is_made_once_and_found_without_its_option() {
    let (kv, folder) = (MemoryKv::new(), tempfile::tempdir().unwrap());
    let (first, added) = ([spec(&folder.path().join("a"), SIZE)], spec(&folder.path().join("b"), SIZE));
    let mut expected = found::drives(&kv, &first).unwrap();
    let made = prepare(&kv, &map_with(&[]), &added).unwrap();
    assert_eq!(drive::inspect(&added.path).unwrap().drive, made.uuid);
    assert_eq!(prepare(&kv, &map_with(&[]), &added), Ok(made.clone()));
    expected.push(made);
    assert_eq!(found::drives(&kv, &first).unwrap(), expected);
}

#[test]
fn path_of_a_drive_is_refused_until_the_drive_is_removed_and_wiped() {
    let (kv, folder) = (MemoryKv::new(), tempfile::tempdir().unwrap());
    let added = spec(&folder.path().join("a"), SIZE);
    let old = prepare(&kv, &map_with(&[]), &added).unwrap();
    let (with, without) = (map_with(&[old.uuid]), map_with(&[]));
    assert!(prepare(&MemoryKv::new(), &without, &added).unwrap_err().contains("another host"));
    drive::adopt(&added.path, with.cluster, DriveId(7)).unwrap();
    assert!(prepare(&kv, &with, &added).unwrap_err().contains("already in use as drive-7"));
    assert!(prepare(&kv, &without, &added).unwrap_err().contains("was removed"));
    std::fs::remove_file(&added.path).unwrap();
    assert!(prepare(&kv, &with, &added).unwrap_err().contains("remove drive-7 first"));
    let new = prepare(&kv, &without, &added).unwrap();
    assert_ne!(new.uuid, old.uuid);
    assert_eq!(identity::load_drives(&kv).unwrap(), [new]);
}

#[test]
fn unsuitable_paths_are_refused_and_left_alone() {
    let (kv, folder) = (MemoryKv::new(), tempfile::tempdir().unwrap());
    let at = |name: &str| folder.path().join(name);
    std::fs::write(at("data"), "precious").unwrap();
    std::os::unix::fs::symlink(at("target"), at("link")).unwrap();
    for (path, size_bytes, expected) in [
        (at("data"), SIZE, "already exists"),
        (at("link"), SIZE, "already exists"),
        (at("none"), 0, "give a size"),
        (at("tiny"), 1, "too small"),
        (at("none/drive"), SIZE, "is mounted"),
        (at(""), SIZE, "neither a block device"),
        ("drive".into(), 0, "relative"),
    ] {
        let error = prepare(&kv, &map_with(&[]), &spec(&path, size_bytes)).unwrap_err();
        assert!(error.contains(expected), "{}: {error}", path.display());
    }
    assert_eq!(std::fs::read_to_string(at("data")).unwrap(), "precious");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
    assert!(identity::load_drives(&kv).unwrap().is_empty());
}
