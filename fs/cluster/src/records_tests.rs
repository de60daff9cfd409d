use bytes::Bytes;
use forebay_env::{Durability, MemoryKv};
use forebay_golden::Golden;
use forebay_types::{Compression, Epoch, FsId, Geometry, SessionId, TierId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, Formation, FormingHost, TierCredentials};
use forebay_wire::encode;
use forebay_wire::map::{ClusterMap, FsEntry};
use forebay_wire::stored::Tag;

use super::*;
use crate::Cluster;
use crate::answers::ANSWERS;
use crate::cluster::MAP;
use crate::events::EVENTS;
use crate::sessions::SESSIONS;
use crate::tiers::{CREDENTIALS, DETACHED, SETTINGS};

const REMEMBERED: Uuid = Uuid([9; 16]);

fn map() -> ClusterMap {
    let host = FormingHost { name: "h".into(), address: "10.0.0.1:7".into(), drives: vec![(Uuid([2; 16]), 1 << 30)] };
    // An encoded map starts with the cluster's UUID, chosen here to look like a version byte.
    let (cluster, geometry) = (Uuid([FIRST_VERSION; 16]), Geometry { data: 1, parity: 0 });
    let mut map =
        crate::form(&Formation { name: "t".into(), cluster, geometry, shards: 1, hosts: vec![host] }).unwrap();
    map.filesystems.push(FsEntry { id: FsId(1), name: "scratch".into(), compression: Compression::None });
    map
}

fn secret() -> TierCredentials {
    TierCredentials { access_key: "id".into(), secret_key: "secret".into() }
}

/// The group's state as release 0.1.0 wrote it.
fn released() -> MemoryKv {
    let numbered = |prefix: &[u8], number: u64| [prefix, &number.to_be_bytes()].concat();
    let (kv, mut batch) = (MemoryKv::new(), Batch::default());
    batch.put(b"c/map", encode(&map()));
    batch.put(b"c/credentials/12", encode(&secret()));
    batch.put(b"c/next-session", 6_u64.to_be_bytes());
    batch.put(numbered(b"c/session/", 4), encode(&("node4", "scratch")));
    batch.put(numbered(b"c/session/", 5), encode(&("node5", "scratch")));
    batch.put(numbered(b"c/answer/", 1), encode(&(REMEMBERED, ClusterReply::Done { epoch: Epoch(77) })));
    kv.write(batch, Durability::Flushed).unwrap();
    kv
}

fn load(kv: &MemoryKv) -> Cluster {
    Cluster::load(0, kv).unwrap().unwrap()
}

fn keys(kv: &MemoryKv, prefix: &[u8]) -> Vec<String> {
    scan(kv, prefix).unwrap().iter().map(|(key, _)| key.escape_ascii().to_string()).collect()
}

fn create_fs(id: Uuid) -> ClusterRequest {
    ClusterRequest::Admin { id, request: AdminRequest::CreateFs { name: "new".into(), compression: Compression::None } }
}

fn assert_all_is_there(kv: &MemoryKv, sessions: &[&str]) {
    assert_eq!(Cluster::load_map(kv), Ok(Some(map())));
    let mut cluster = load(kv);
    assert_eq!(cluster.sessions.list(0).iter().map(|session| &session.1).collect::<Vec<_>>(), sessions);
    let mut ask = |request| cluster.handle(0, request, true).reply;
    assert_eq!(ask(ClusterRequest::TierCredentials { tier: TierId(12) }), ClusterReply::Credentials(secret()));
    assert_eq!(ask(create_fs(REMEMBERED)), ClusterReply::Done { epoch: Epoch(77) });
    let opened = ask(ClusterRequest::OpenSession { client: "next".into(), fs: "scratch".into() });
    assert!(matches!(opened, ClusterReply::Session { session: SessionId(6), .. }), "{opened:?}");
}

#[test]
fn first_batch_migrates_and_is_repeated_if_lost() {
    let kv = released();
    assert_all_is_there(&kv, &["node4", "node5"]);
    let lost = load(&kv).tick(0);
    kv.write(lost.clone(), Durability::Buffered).unwrap();
    kv.crash(0);
    assert_eq!(keys(&kv, b"v/"), [""; 0]);

    let mut leader = load(&kv);
    let migration = leader.tick(0);
    assert_eq!(migration, lost);
    assert!(leader.tick(0).is_empty());
    kv.write(migration, Durability::Flushed).unwrap();
    assert_eq!(keys(&kv, b"c/"), ["next-session"]);
    assert_all_is_there(&kv, &["node4", "node5"]);
    assert!(load(&kv).tick(0).is_empty(), "the next leader has nothing to migrate");
}

#[test]
fn a_deletion_in_the_migrating_batch_is_not_undone() {
    let kv = released();
    let outcome = load(&kv).handle(0, ClusterRequest::CloseSession { session: SessionId(4) }, true);
    kv.write(outcome.stores, Durability::Flushed).unwrap();
    assert_all_is_there(&kv, &["node5"]);
}

#[test]
fn replica_replaying_old_entries_matches_the_leader() {
    let (leader, follower) = (released(), released());
    let newer = ClusterMap { epoch: map().epoch.next(), ..map() };
    let mut released_entry = Batch::default();
    released_entry.put(b"c/map", encode(&newer));
    leader.write(released_entry.clone(), Durability::Flushed).unwrap();
    let mut core = load(&leader);
    let migrating_entry = core.handle(0, create_fs(Uuid([3; 16])), true).stores;
    leader.write(migrating_entry.clone(), Durability::Flushed).unwrap();

    for (entry, map) in [(released_entry, &newer), (migrating_entry, core.map())] {
        follower.write(entry, Durability::Flushed).unwrap();
        assert_eq!(Cluster::load_map(&follower).unwrap().as_ref(), Some(map));
    }
    assert_eq!(follower.scan(b"", &[0xff], usize::MAX), leader.scan(b"", &[0xff], usize::MAX));
}

fn with_map_extension(tag: Tag) -> (MemoryKv, Extensions) {
    let (kv, mut batch, mut extensions) = (MemoryKv::new(), Batch::default(), Extensions::default());
    extensions.set(tag, Bytes::from_static(b"later"));
    MAP.rewrite(&mut batch, b"", &map(), &extensions);
    kv.write(batch, Durability::Flushed).unwrap();
    (kv, extensions)
}

#[test]
fn map_update_keeps_unknown_optional_extensions() {
    let (kv, extensions) = with_map_extension(Tag::optional(5));
    let mut core = load(&kv);
    kv.write(core.handle(0, create_fs(Uuid([3; 16])), true).stores, Durability::Flushed).unwrap();
    assert_eq!(core.map().filesystems.len(), 2);
    assert_eq!(MAP.get(&kv, b""), Ok(Some((core.map().clone(), extensions))));
}

#[test]
fn unreadable_record_is_an_error_naming_its_key() {
    let error = |kv: &MemoryKv| Cluster::load(0, kv).err().expect("refused").reason;
    let required = error(&with_map_extension(Tag::required(5)).0);
    assert!(required.contains("cluster map (key v/c/map): it needs extension 5"), "{required}");
    for (key, value, expected) in [
        (&b"v/c/session/00000007"[..], &[2, 0, 0][..], "session (key v/c/session/00000007): it has version 2"),
        (b"c/answer/00000007", &[1], "answer (key v/c/answer/00000007): it is damaged"),
        (b"v/c/credentials/x", &[1, 0, 0], "its key is not an id"),
    ] {
        let (kv, mut batch) = (released(), Batch::default());
        batch.put(key, value);
        kv.write(batch, Durability::Flushed).unwrap();
        assert!(error(&kv).contains(expected), "{}", error(&kv));
    }
}

#[test]
fn golden_bytes() {
    fn check<T: Serialize + DeserializeOwned>(golden: &mut Golden, table: &Table<T>) {
        let encode = |value: &T| stored::encode(FIRST_VERSION, value, &Extensions::default());
        let name = table.key(b"").escape_ascii().to_string();
        golden.check(&name, encode, |bytes| table.decode(b"", bytes).map(|(value, _)| value));
    }
    let mut golden = Golden::open();
    check(&mut golden, &MAP);
    check(&mut golden, &SESSIONS);
    check(&mut golden, &ANSWERS);
    check(&mut golden, &CREDENTIALS);
    check(&mut golden, &DETACHED);
    check(&mut golden, &SETTINGS);
    check(&mut golden, &EVENTS);
    golden.finish();
}
