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
use crate::snapshots::schedules::SCHEDULES;
use crate::snapshots::{COPIES, HOLDS, SNAPSHOTS};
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
    let stored = Cluster::load_map(kv).unwrap().unwrap();
    assert_eq!(stored, ClusterMap { epoch: stored.epoch, ..map() });
    let mut cluster = load(kv);
    assert_eq!(cluster.access_policy(None).unwrap().filesystems[0].read_set, [1, 0], "it has untagged stripes");
    assert_eq!(cluster.sessions.list(0).iter().map(|session| &session.1).collect::<Vec<_>>(), sessions);
    let mut ask = |request| cluster.handle(0, request, true).reply;
    assert_eq!(ask(ClusterRequest::TierCredentials { tier: TierId(12) }), ClusterReply::Credentials(secret()));
    assert_eq!(ask(create_fs(REMEMBERED)), ClusterReply::Done { epoch: Epoch(77) });
    let opened = ask(ClusterRequest::OpenSession { client: "next".into(), fs: "scratch".into() });
    assert!(matches!(opened, ClusterReply::Session { session: SessionId(6), .. }), "{opened:?}");
}

fn admin(id: u8, request: AdminRequest) -> ClusterRequest {
    ClusterRequest::Admin { id: Uuid([id; 16]), request }
}

/// Handles a request and stores its writes.
fn apply(core: &mut Cluster, kv: &MemoryKv, request: ClusterRequest) -> ClusterReply {
    let outcome = core.handle(0, request, true);
    kv.write(outcome.stores, Durability::Flushed).unwrap();
    outcome.reply
}

fn finish(id: u8) -> ClusterRequest {
    admin(id, AdminRequest::FinishUpgrade(Level::NEWEST))
}

fn refusal(reply: ClusterReply) -> String {
    let ClusterReply::Error(error) = reply else { panic!("not refused: {reply:?}") };
    error.to_string()
}

fn drain(id: u8, drain: bool) -> ClusterRequest {
    admin(id, AdminRequest::DrainHost { name: "h".into(), drain })
}

#[test]
fn level_1_writes_the_bytes_of_release_0_1_0() {
    let mut core = load(&released());
    assert_eq!(core.level(), Level::ONE);
    assert!(core.tick(0).is_empty());

    let answered = core.handle(0, drain(3, false), false);
    let mut expected = Batch::default();
    expected.put(b"c/answer/\0\0\0\0\0\0\0\x02", encode(&(Uuid([3; 16]), &answered.reply)));
    assert_eq!(answered.stores, expected);

    let mut expired = core.tick(crate::SESSION_TIMEOUT_MS + 1);
    // That release never reads the event log.
    expired.writes.retain(|(key, _)| !key.starts_with(b"v/c/event/"));
    let mut expected = Batch::default();
    expected.delete(b"c/session/\0\0\0\0\0\0\0\x04");
    expected.delete(b"c/session/\0\0\0\0\0\0\0\x05");
    expected.put(b"c/map", encode(core.map()));
    assert_eq!(expired, expected);
}

#[test]
fn finish_needs_every_host_and_is_one_batch_that_can_be_repeated() {
    let kv = released();
    let mut core = load(&kv);
    assert!(refusal(apply(&mut core, &kv, finish(3))).contains("host h is not ready"));
    core.note_prepared([map().hosts[0].id]);
    let lost = core.handle(0, finish(3), false).stores;
    kv.write(lost, Durability::Buffered).unwrap();
    kv.crash(0);
    assert_eq!(keys(&kv, b"v/"), [""; 0]);

    // The next leader migrates what it has written since it began to lead, too.
    let mut core = load(&kv);
    assert_eq!(core.level(), Level::ONE);
    let before = apply(&mut core, &kv, drain(5, false));
    core.note_prepared([map().hosts[0].id]);
    let done = ClusterReply::Done { epoch: map().epoch.next() };
    assert_eq!(apply(&mut core, &kv, finish(3)), done);
    assert_eq!(keys(&kv, b"c/"), ["level", "next-session"]);
    assert_eq!(EVENTS.load(&kv, parse_number).unwrap().len(), 1);
    assert_all_is_there(&kv, &["node4", "node5"]);

    let mut next = load(&kv);
    assert_eq!(next.level(), Level::NEWEST);
    assert_eq!(apply(&mut next, &kv, drain(5, false)), before);
    assert_eq!(apply(&mut next, &kv, finish(4)), done);
}

#[test]
fn a_new_cluster_has_the_level_of_its_first_batch() {
    for level in (1..=Level::NEWEST.0).map(Level) {
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch_at(level, &map()), Durability::Flushed).unwrap();
        assert_eq!(load(&kv).level(), level);
        assert_eq!(kv.get(b"c/map").unwrap(), (level == Level::ONE).then(|| encode(&map())));
    }
}

fn with_map_extension(tag: Tag) -> (MemoryKv, Extensions) {
    let (kv, mut batch, mut extensions) = (MemoryKv::new(), Cluster::first_batch(&map()), Extensions::default());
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
    check(&mut golden, &SNAPSHOTS);
    check(&mut golden, &HOLDS);
    check(&mut golden, &COPIES);
    check(&mut golden, &SCHEDULES);
    check(&mut golden, &crate::access::CREDENTIALS);
    check(&mut golden, &crate::access::EXPORTS);
    check(&mut golden, &crate::access::STATE);
    check(&mut golden, &crate::access::ORGANIZATIONS);
    check(&mut golden, &crate::access::GROUPS);
    check(&mut golden, &crate::access::USER_TIERS);
    check(&mut golden, &crate::events::AUDIENCES);
    check(&mut golden, &crate::access::s3::BUCKETS);
    check(&mut golden, &crate::access::s3::BUCKET_MODES);
    check(&mut golden, &crate::access::s3::S3_KEYS);
    check(&mut golden, &crate::access::dedup::DEDUP_MODES);
    golden.finish();
}
