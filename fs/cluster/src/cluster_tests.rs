use std::sync::atomic::{AtomicU64, Ordering};

use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Epoch, Geometry, SessionId, TierId, Uuid};
use forebay_wire::cluster::{AttachTier, Formation, FormingHost, NO_ANSWER_US, TierCredentials};

use super::*;
use crate::sessions::SESSION_TIMEOUT_MS;

fn formation(hosts: usize) -> Formation {
    Formation {
        name: "demo".into(),
        cluster: Uuid([1; 16]),
        geometry: Geometry { data: 4, parity: 2 },
        shards: 8,
        hosts: (0..hosts)
            .map(|n| FormingHost {
                name: format!("s{n}"),
                address: format!("10.0.0.{n}:7"),
                drives: vec![(Uuid([n as u8; 16]), 1 << 30)],
            })
            .collect(),
    }
}

struct World {
    kv: MemoryKv,
    cluster: Cluster,
}

impl World {
    fn new() -> Self {
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch(&crate::form(&formation(6)).unwrap()), Durability::Flushed).unwrap();
        let cluster = Cluster::load(0, &kv).unwrap().unwrap();
        Self { kv, cluster }
    }

    fn ask(&mut self, now_ms: u64, request: ClusterRequest) -> ClusterReply {
        let outcome = self.cluster.handle(now_ms, request, true);
        self.kv.write(outcome.stores, Durability::Flushed).unwrap();
        outcome.reply
    }

    fn beat(&mut self, now_ms: u64, hosts: std::ops::RangeInclusive<u32>) {
        hosts.for_each(|host| self.beat_telling(now_ms, host, &[]));
    }

    /// Sends a heartbeat that reports the reply latencies of other hosts.
    fn beat_telling(&mut self, now_ms: u64, host: u32, answers_us: &[(u32, u32)]) {
        let beat = Heartbeat {
            host: HostId(host),
            epoch: Epoch(1),
            drives: vec![DriveStats::empty(forebay_types::DriveId(host), 1)],
            sessions: vec![],
            replicas: vec![],
            flush_us: 0,
            answers_us: answers_us.iter().map(|(host, time)| (HostId(*host), *time)).collect(),
            rebuilds: vec![],
            lacking: vec![],
        };
        assert!(matches!(self.ask(now_ms, ClusterRequest::Heartbeat(beat)), ClusterReply::Heartbeat { .. }));
    }

    fn down(&self) -> Vec<u32> {
        self.cluster.map().hosts.iter().filter(|host| host.state == HostState::Down).map(|host| host.id.0).collect()
    }

    fn restart(&mut self, now_ms: u64) {
        self.kv.crash(0);
        self.cluster = Cluster::load(now_ms, &self.kv).unwrap().unwrap();
    }
}

/// Wraps `request` with an unused request id.
fn admin(request: AdminRequest) -> ClusterRequest {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    ClusterRequest::Admin { id: Uuid(u128::from(number).to_be_bytes()), request }
}

fn fs(name: &str) -> ClusterRequest {
    admin(AdminRequest::CreateFs { name: name.into(), compression: Compression::Lz4 })
}

#[test]
fn host_going_down_or_up_raises_the_epoch() {
    let mut world = World::new();
    let first = world.cluster.map().epoch;
    world.beat(2_000, 1..=4);
    assert!(world.cluster.tick(2_500).is_empty());
    let deadline = world.cluster.next_deadline().unwrap();
    assert_eq!(deadline, HOST_TIMEOUT_MS + 1);
    assert!(!world.cluster.tick(deadline).is_empty());
    assert_eq!(world.cluster.map().epoch, first.next());
    let writable: Vec<_> = world.cluster.map().groups.iter().filter(|g| g.writable).map(|g| g.geometry).collect();
    assert!(!writable.is_empty() && writable.iter().all(|g| *g == Geometry { data: 2, parity: 2 }));
    world.beat(deadline, 1..=6);
    assert!(world.cluster.map().hosts.iter().all(|host| host.state == HostState::Up));
}

#[test]
fn acknowledged_changes_survive_a_crash() {
    let mut world = World::new();
    assert!(matches!(world.ask(0, fs("scratch")), ClusterReply::Filesystem { .. }));
    let open = ClusterRequest::OpenSession { client: "n1".into(), fs: "scratch".into() };
    let ClusterReply::Session { session, .. } = world.ask(0, open.clone()) else { panic!() };
    let credentials = TierCredentials { access_key: "a".into(), secret_key: "s".into() };
    let tier = AttachTier {
        fs: "scratch".into(),
        name: "cold".into(),
        url: "s3://bucket/data/".into(),
        endpoint: String::new(),
        region: String::new(),
        credentials: credentials.clone(),
    };
    let ClusterReply::Tier { tier: id, .. } = world.ask(0, admin(AdminRequest::AttachTier(tier))) else { panic!() };
    let map = world.cluster.map().clone();
    world.restart(1_000_000);
    assert_eq!(world.cluster.map(), &map);
    assert_eq!(world.ask(1, ClusterRequest::TierCredentials { tier: id }), ClusterReply::Credentials(credentials));
    assert!(matches!(world.ask(1_000_000, ClusterRequest::RenewSession { session }), ClusterReply::Session { .. }));
    let ClusterReply::Session { session: second, .. } = world.ask(1_000_000, open) else { panic!() };
    assert!(second > session, "session ids are never reused");
}

/// A suspended virtual machine receives nothing, and must not expire sessions because of that.
#[test]
fn leader_stall_does_not_count_against_timeouts() {
    let mut world = World::new();
    world.ask(0, fs("scratch"));
    let open = ClusterRequest::OpenSession { client: "n1".into(), fs: "scratch".into() };
    let ClusterReply::Session { session, .. } = world.ask(0, open) else { panic!() };
    let up = world.cluster.map().hosts.clone();
    let now_ms = 10 * SESSION_TIMEOUT_MS;
    world.cluster.record_stall(now_ms);
    world.cluster.tick(now_ms);
    assert_eq!(world.cluster.map().hosts, up);
    let renewed = world.ask(now_ms, ClusterRequest::RenewSession { session });
    assert!(matches!(renewed, ClusterReply::Session { .. }), "{renewed:?}");
    world.cluster.tick(now_ms + SESSION_TIMEOUT_MS + 1);
    let renewed = world.ask(now_ms + SESSION_TIMEOUT_MS + 1, ClusterRequest::RenewSession { session });
    assert_eq!(renewed, ClusterReply::Error(ClusterError::SessionEnded { session }));
}

#[test]
fn unreachable_host_is_down_despite_heartbeats() {
    let mut world = World::new();
    let pass = |world: &mut World, now_ms, without: &[u32]| {
        // Host 6 can reach only the cluster group's leader.
        world.beat_telling(now_ms, 6, &[(2, NO_ANSWER_US), (3, NO_ANSWER_US), (4, NO_ANSWER_US), (5, NO_ANSWER_US)]);
        for host in 1..6 {
            let time = if without.contains(&host) { NO_ANSWER_US } else { 300 };
            world.beat_telling(now_ms, host, &[(6, time), (host % 5 + 1, 300)]);
        }
        world.cluster.tick(now_ms);
        world.down()
    };
    assert!(pass(&mut world, 500, &[4, 5]).is_empty(), "two of five");
    assert_eq!(pass(&mut world, 1000, &[2, 3, 4, 5]), [6]);
    let epoch = world.cluster.map().epoch;
    assert_eq!(pass(&mut world, 1500, &[2, 3, 4, 5]), [6]);
    assert_eq!(world.cluster.map().epoch, epoch, "the state does not flap");
    pass(&mut world, 2000, &[5]);
    assert!(pass(&mut world, 2500, &[]).is_empty());
}

#[test]
fn expired_session_is_reported_to_shards() {
    let mut world = World::new();
    world.ask(0, fs("scratch"));
    let open = ClusterRequest::OpenSession { client: "n1".into(), fs: "scratch".into() };
    let ClusterReply::Session { session, .. } = world.ask(0, open) else { panic!() };
    world.cluster.tick(SESSION_TIMEOUT_MS + 1);
    let renewed = world.ask(SESSION_TIMEOUT_MS + 1, ClusterRequest::RenewSession { session });
    assert_eq!(renewed, ClusterReply::Error(ClusterError::SessionEnded { session }));
    let beat = Heartbeat {
        host: HostId(1),
        epoch: Epoch(1),
        drives: vec![],
        sessions: vec![session, SessionId(77)],
        replicas: vec![],
        flush_us: 0,
        answers_us: vec![],
        rebuilds: vec![],
        lacking: vec![],
    };
    let ClusterReply::Heartbeat { ended, .. } = world.ask(0, ClusterRequest::Heartbeat(beat)) else { panic!() };
    assert_eq!(ended, [session, SessionId(77)]);
}

#[test]
fn a_kept_session_outlasts_an_hour_unlisted_and_ends_after_two() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::new();
    world.ask(0, fs("scratch"));
    let open = ClusterRequest::OpenSession { client: "n1".into(), fs: "scratch".into() };
    let ClusterReply::Session { session, .. } = world.ask(0, open) else { panic!() };
    world.ask(0, ClusterRequest::KeepSession { session });
    for (now_ms, listed) in [(HOUR_MS, 1), (3 * HOUR_MS + 1, 0)] {
        world.cluster.tick(now_ms - 1);
        world.cluster.tick(now_ms);
        assert_eq!(world.cluster.sessions.list(now_ms), []);
        world.ask(now_ms, ClusterRequest::KeepSession { session });
        assert_eq!(world.cluster.sessions.list(now_ms).len(), listed);
    }
}

#[test]
fn a_new_leader_counts_a_mount_as_absent_until_its_renewal() {
    use crate::sessions::Sessions;
    let (mut sessions, mut stores, kv) = (Sessions::default(), Batch::default(), MemoryKv::new());
    let id = sessions.open(0, 0, ("n1".into(), "scratch".into()), &mut stores);
    sessions.renew(0, id, true, &mut stores);
    kv.write(stores, Durability::Flushed).unwrap();
    let mut loaded = Sessions::load(0, &kv).unwrap();
    assert_eq!(Vec::from_iter(loaded.absent(0)), ["n1"]);
    loaded.renew(1, id, true, &mut Batch::default());
    assert_eq!(loaded.absent(1).count(), 0);
}

#[test]
fn clients_get_no_credentials() {
    let mut world = World::new();
    let outcome = world.cluster.handle(0, ClusterRequest::TierCredentials { tier: TierId(1) }, false);
    assert_eq!(outcome.reply, ClusterReply::Error(ClusterError::HostsOnly));
    assert!(!format!("{:?}", TierCredentials { access_key: "AKIA".into(), secret_key: "x".into() }).contains("AKIA"));
}

#[test]
fn errors_name_the_object_and_the_fix() {
    let mut world = World::new();
    let open = ClusterRequest::OpenSession { client: "n1".into(), fs: "scratsh".into() };
    let text = |reply| match reply {
        ClusterReply::Error(error) => error.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(text(world.ask(0, open.clone())).contains("forebay fs create"));
    world.ask(0, fs("scratch"));
    let refused = text(world.ask(0, open));
    assert!(refused.contains("'scratsh'") && refused.contains("scratch"), "{refused}");
    assert!(text(world.ask(0, fs("scratch"))).contains("exists already"));
    assert!(text(world.ask(0, fs("a/b"))).contains("letters, digits"));
    let few = crate::form(&formation(5)).unwrap_err().to_string();
    assert!(few.contains("needs 6 hosts") && few.contains("--ec"), "{few}");
}

#[test]
fn ended_of_returns_ended_and_unknown_sessions() {
    let (mut sessions, mut stores) = (Sessions::default(), Batch::default());
    let all: Vec<SessionId> =
        (0..4).map(|n| sessions.open(0, 0, (format!("n{n}"), "scratch".into()), &mut stores)).collect();
    sessions.close(all[1], &mut stores);
    let unknown = SessionId(all[3].0 + 5);
    assert_eq!(sessions.ended_of(vec![unknown, all[3], all[1], all[0]]), [all[1], unknown]);
    assert!(sessions.ended_of(Vec::new()).is_empty());
}
