use std::path::PathBuf;

use forebay_env::{Batch, Durability, MemoryKv};
use forebay_types::{Epoch, Geometry, HostId};
use forebay_wire::map::{ClusterMap, DriveEntry, DriveHealth, DriveState, Settings};

use super::*;

const SIZE: u64 = 17 << 20;
const CLUSTER: Uuid = Uuid([5; 16]);

/// The persistent state of a host that is restarted repeatedly.
struct Started {
    kv: MemoryKv,
    folder: tempfile::TempDir,
}

impl Started {
    fn new() -> Self {
        Self { kv: MemoryKv::new(), folder: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn start(&self, names: &[&str]) -> Result<Vec<KnownDrive>, HostError> {
        let specs: Vec<DriveSpec> =
            names.iter().map(|name| DriveSpec { path: self.path(name), size_bytes: SIZE }).collect();
        let found = drives(&self.kv, &specs)?;
        assert_eq!(identity::load_drives(&self.kv).unwrap(), found);
        Ok(found)
    }

    /// Stores a cluster map that assigns these drives to the host.
    fn join(&self, drives: &[&KnownDrive]) {
        let entry = |(n, known): (usize, &&KnownDrive)| DriveEntry {
            class: Default::default(),
            id: DriveId(n as u32 + 1),
            host: HostId(1),
            uuid: known.uuid,
            capacity_bytes: SIZE,
            state: DriveState::Active,
            draining: false,
            health: DriveHealth::Well,
        };
        let map = ClusterMap {
            cluster: CLUSTER,
            name: "test".into(),
            epoch: Epoch(1),
            geometry: Geometry { data: 1, parity: 0 },
            hosts: Vec::new(),
            drives: drives.iter().enumerate().map(entry).collect(),
            groups: Vec::new(),
            shards: Vec::new(),
            filesystems: Vec::new(),
            tiers: Vec::new(),
            settings: Settings::default(),
        };
        for (known, entry) in drives.iter().zip(&map.drives) {
            if drive::inspect(&known.path).unwrap().cluster == Uuid::NIL {
                drive::adopt(&known.path, CLUSTER, entry.id).unwrap();
            }
        }
        let batch: Batch = identity::membership_batch(HostId(1), &map);
        crate::host::store::write(&self.kv, batch, Durability::Flushed).unwrap();
    }

    fn rename(&self, from: &str, to: &str) {
        std::fs::rename(self.path(from), self.path(to)).unwrap();
    }
}

/// A renamed drive must not make startup fail because its new path already exists.
#[test]
fn a_drive_is_found_by_another_path() {
    let host = Started::new();
    let made = host.start(&["a", "b"]).unwrap();
    host.join(&[&made[0], &made[1]]);
    host.rename("a", "c");
    let found = host.start(&["c", "b"]).unwrap();
    assert_eq!((found.len(), found[0].uuid, &found[0].path), (2, made[0].uuid, &host.path("c")));
    assert_eq!(found[1], made[1]);
}

#[test]
fn swapped_drives_are_found() {
    let host = Started::new();
    let made = host.start(&["a", "b"]).unwrap();
    host.join(&[&made[0], &made[1]]);
    for (from, to) in [("a", "aside"), ("b", "a"), ("aside", "b")] {
        host.rename(from, to);
    }
    let found = host.start(&["a", "b"]).unwrap();
    let at = |uuid| found.iter().find(|drive| drive.uuid == uuid).unwrap().path.clone();
    assert_eq!((found.len(), at(made[0].uuid), at(made[1].uuid)), (2, host.path("b"), host.path("a")));
}

/// A drive that was listed twice would fail to open the second time.
#[test]
fn two_paths_to_one_drive_are_one_drive() {
    let host = Started::new();
    std::os::unix::fs::symlink(host.path("a"), host.path("by-id")).unwrap();
    let made = host.start(&["a", "by-id"]).unwrap();
    assert_eq!(made.len(), 1);
    assert_eq!(host.start(&["by-id", "a"]).unwrap(), made);
}

#[test]
fn missing_drive_is_recreated_only_after_removal() {
    let host = Started::new();
    let made = host.start(&["a", "b"]).unwrap();
    host.join(&[&made[0], &made[1]]);
    std::fs::remove_file(host.path("a")).unwrap();
    assert_eq!(host.start(&["a", "b"]).unwrap(), made);
    assert!(!host.path("a").exists(), "its disk may only not be mounted");
    host.join(&[&made[1]]);
    let found = host.start(&["a", "b"]).unwrap();
    assert_ne!(found[0].uuid, made[0].uuid);
    assert!(is_at(&host.path("a"), found[0].uuid));
    assert_eq!((found.len(), &found[1]), (2, &made[1]));
}

#[test]
fn junk_at_a_removed_drives_path_does_not_stop_startup() {
    let host = Started::new();
    let made = host.start(&["a", "b"]).unwrap();
    host.join(&[&made[1]]);
    std::fs::write(host.path("a"), "no drive").unwrap();
    assert_eq!(host.start(&["a", "b"]).unwrap(), made);
    assert_eq!(std::fs::read(host.path("a")).unwrap(), b"no drive");
    // At a path that never had a drive, the same file is an error.
    std::fs::write(host.path("c"), "no drive").unwrap();
    let refused = host.start(&["c"]).unwrap_err().to_string();
    assert!(refused.contains("already exists"), "{refused}");
}

#[test]
fn missing_replacement_drive_is_not_recreated() {
    let host = Started::new();
    let first = host.start(&["a"]).unwrap();
    std::fs::remove_file(host.path("a")).unwrap();
    let second = make(&DriveSpec { path: host.path("a"), size_bytes: SIZE }).unwrap();
    let both = host.start(&["a"]).unwrap();
    assert_eq!(both, [first[0].clone(), second.clone()]);
    host.join(&[&second]);
    std::fs::remove_file(host.path("a")).unwrap();
    assert_eq!(host.start(&["a"]).unwrap(), both);
    assert!(!host.path("a").exists());
}

#[test]
fn drive_known_only_to_the_map_is_accepted() {
    let host = Started::new();
    let made = host.start(&["a"]).unwrap();
    host.join(&[&made[0]]);
    identity::store_drives(&host.kv, &[]).unwrap();
    assert_eq!(host.start(&["a"]).unwrap(), made);
}

#[test]
fn foreign_drive_is_reported_and_left_untouched() {
    let (host, other) = (Started::new(), Started::new());
    let theirs = other.start(&["a"]).unwrap();
    other.join(&[&theirs[0]]);
    std::fs::rename(other.path("a"), host.path("a")).unwrap();
    let refused = host.start(&["a"]).unwrap_err().to_string();
    assert!(refused.contains("which does not belong to this host"), "{refused}");
    assert!(is_at(&host.path("a"), theirs[0].uuid));
    // At the path of one of its own drives, the host starts without that drive.
    let made = host.start(&["b"]).unwrap();
    host.join(&[&made[0]]);
    host.rename("a", "b");
    assert_eq!(host.start(&["b"]).unwrap(), made);
    assert!(is_at(&host.path("b"), theirs[0].uuid));
}
