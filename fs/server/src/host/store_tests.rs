use std::collections::BTreeMap;
use std::path::PathBuf;

use forebay_golden::Golden;
use forebay_types::{Geometry, HostId, Uuid};
use forebay_wire::cluster::{Formation, FormingHost};
use forebay_wire::encode;
use forebay_wire::scrub::ScrubReport;
use forebay_wire::stored::{self, Extensions};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::host::identity::KnownDrive;

/// A host's directory whose store has these rows.
fn host_with(rows: &[(&str, Vec<u8>)]) -> tempfile::TempDir {
    let (dir, mut batch) = (tempfile::tempdir().unwrap(), Batch::default());
    rows.iter().for_each(|(key, value)| batch.put(key, value.clone()));
    RocksKv::open(&dir.path().join("meta")).unwrap().write(batch, Durability::Flushed).unwrap();
    dir
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn chmod(path: &Path, mode: u32) {
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn a_released_store_keeps_its_form_until_it_is_migrated() {
    let host = FormingHost { name: "h".into(), address: "10.0.0.1:7".into(), drives: vec![(Uuid([2; 16]), 1 << 30)] };
    let (cluster, geometry) = (Uuid([1; 16]), Geometry { data: 1, parity: 0 });
    let formation = Formation { name: "t".into(), cluster, geometry, shards: 1, hosts: vec![host] };
    let map = forebay_cluster::form(&formation).unwrap();
    let drives = vec![KnownDrive { path: "/dev/sdb".into(), size_bytes: 1 << 30, uuid: Uuid([2; 16]) }];
    let report = ScrubReport { chunks: 7, ..ScrubReport::default() };
    let dir = host_with(&[
        ("h/host", encode(&HostId(1))),
        ("h/map", encode(&map)),
        ("h/drives", encode(&drives)),
        ("h/scrub", encode(&report)),
    ]);
    let kv = open(dir.path()).unwrap();
    let released = kv.scan(b"", &[0xff], 10).unwrap();
    let mut batch = identity::membership_batch(HostId(1), &map);
    scrub::LAST_REPORT.put(&mut batch, b"", &report);
    put_cluster_level(&mut batch, Level::ONE);
    write(&kv, batch, Durability::Flushed).unwrap();
    identity::store_drives(&kv, &drives).unwrap();
    migrate(&kv, Level::ONE).unwrap();
    assert_eq!(released.len(), 4);
    assert_eq!(kv.scan(b"", &[0xff], 10).unwrap(), released);
    drop(kv);

    for upgrades in [true, false] {
        let kv = open(dir.path()).unwrap();
        migrate(&kv, Level::TWO).unwrap();
        assert_eq!(kv.stats().put_bytes > 0, upgrades);
        let membership = identity::load_membership(&kv).unwrap().unwrap();
        assert_eq!((membership.host, &membership.map), (HostId(1), &map));
        assert_eq!(identity::load_drives(&kv).unwrap(), drives);
        assert_eq!(scrub::LAST_REPORT.get(&kv, b"").unwrap().unwrap().0, report);
        identity::store_drives(&kv, &drives).unwrap();
        let left = kv.scan(b"h/", b"h0", 10).unwrap();
        assert_eq!(left, [(b"h/drives"[..].into(), vec![]), (FORMAT_KEY.into(), vec![0, 0, 0, 2])]);
        assert!(forebay_wire::decode::<Vec<KnownDrive>>(&left[0].1).is_err());
    }
}

#[test]
fn a_new_store_can_join_a_cluster_of_any_level() {
    let dir = tempfile::tempdir().unwrap();
    let kv = open(dir.path()).unwrap();
    assert_eq!((format(&kv), cluster_level(&kv)), (Ok(Level::ONE), Ok(Level::ONE)));
    assert_eq!(identity::load_drives(&kv).unwrap(), []);
}

#[test]
fn a_newer_or_damaged_format_is_refused_and_no_file_changes() {
    let newer = "has format 6, and this forebayd reads formats up to 5";
    for (value, expected) in [(6_u32.to_be_bytes().to_vec(), newer), (vec![2], "is damaged")] {
        let dir = host_with(&[("h/format", value)]);
        let store = dir.path().join("meta");
        let before = files(&store);
        let error = open(dir.path()).err().expect("refused").to_string();
        assert!(error.contains(expected) && error.contains(store.to_str().unwrap()), "{error}");
        assert!(files(&store) == before, "the store was written to");
    }
}

#[test]
fn new_and_existing_directories_are_for_their_owner_only() {
    let parent = tempfile::tempdir().unwrap();
    let (dir, store) = (parent.path().join("host"), parent.path().join("host/meta"));
    for _ in ["new", "existing"] {
        drop(open(&dir).unwrap());
        assert_eq!((mode(&dir), mode(&store)), (0o700, 0o700));
        chmod(&dir, 0o755);
        chmod(&store, 0o775);
    }
}

#[test]
fn a_directory_that_is_shared_with_others_keeps_its_mode() {
    for (before, other) in [(0o1777, None), (0o755, Some("postgresql"))] {
        let dir = tempfile::tempdir().unwrap();
        other.iter().for_each(|name| std::fs::create_dir(dir.path().join(name)).unwrap());
        chmod(dir.path(), before);
        drop(open(dir.path()).unwrap());
        assert_eq!((mode(dir.path()), mode(&dir.path().join("meta"))), (before, 0o700));
    }
}

/// The host's copy of the map is encoded like the cluster group's, which `forebay-cluster` checks.
#[test]
fn golden_bytes() {
    fn check<T: Serialize + DeserializeOwned>(golden: &mut Golden, key: &str) {
        let encode = |value: &T| stored::encode(1, value, &Extensions::default());
        golden.check(key, encode, |bytes| stored::decode(1, bytes).map(|(value, _)| value));
    }
    let mut golden = Golden::open();
    check::<HostId>(&mut golden, "v/h/host");
    check::<Vec<KnownDrive>>(&mut golden, "v/h/drives");
    check::<ScrubReport>(&mut golden, "v/h/scrub");
    check::<forebay_wire::scrub::ScrubFindings>(&mut golden, "v/h/findings");
    check::<forebay_wire::access::AuthMode>(&mut golden, "v/h/auth");
    check::<u64>(&mut golden, "v/h/keyless-uploads");
    check::<crate::scrub::position::RunningScrub>(&mut golden, "v/h/running-scrub");
    golden.finish();
}
