use forebay_wire::grant::Demand;

use super::*;

const MIB: u64 = 1 << 20;
const ROOM: u64 = 1000 * MIB;
const HOSTS: [HostId; 2] = [HostId(1), HostId(2)];
const WRITE: Demand = Demand { held_bytes: 0, need_bytes: MIB, want_bytes: 64 * MIB };

fn ask(grants: &mut SpaceGrants, now_ms: u64, session: u64, demand: Demand, stored_bytes: u64) -> SpaceGrant {
    grants.grant(now_ms, ROOM, SpaceRequest { session: SessionId(session), demand, stored_bytes })
}

fn report(grants: &mut SpaceGrants, now_ms: u64, hosts: &[HostId]) {
    hosts.iter().for_each(|host| grants.note_report(now_ms, *host));
    grants.forget_reported(now_ms, HOSTS.into_iter());
}

#[test]
fn a_writer_waits_for_a_late_report_and_does_not_write_through() {
    let mut grants = SpaceGrants::default();
    ask(&mut grants, 0, 1, Demand::default(), ROOM);
    for (now_ms, hosts) in [(500, &HOSTS[..1]), (2_000, &HOSTS[..1]), (2_500, &HOSTS[..])] {
        report(&mut grants, now_ms, hosts);
        assert_eq!(ask(&mut grants, now_ms, 1, WRITE, 0), SpaceGrant { is_incomplete: true, ..SpaceGrant::default() });
    }
    report(&mut grants, 3_000, &HOSTS);
    assert_eq!(ask(&mut grants, 3_000, 1, WRITE, 0).bytes, WRITE.want_bytes);
    assert_eq!(ask(&mut grants, 3_000, 1, Demand { need_bytes: ROOM + 1, ..WRITE }, 0), SpaceGrant::default());
}

#[test]
fn bytes_that_were_written_while_the_drives_seemed_full_are_not_granted() {
    let mut grants = SpaceGrants::default();
    for (session, stored_bytes) in [(1, 0), (1, ROOM / 2), (2, ROOM / 2 - 8 * MIB)] {
        let request = SpaceRequest { session: SessionId(session), demand: WRITE, stored_bytes };
        assert_eq!(grants.grant(0, 0, request), SpaceGrant::default());
    }
    report(&mut grants, 100, &HOSTS);
    assert_eq!(ask(&mut grants, 100, 3, WRITE, 0).bytes, 2 * MIB);
}

#[test]
fn a_thousand_sessions_get_no_more_than_there_is_and_idle_ones_hold_nothing() {
    let mut grants = SpaceGrants::default();
    let granted: u64 = (1..=1000).map(|session| ask(&mut grants, 0, session, WRITE, 0).bytes).sum();
    assert!((ROOM - MIB..=ROOM).contains(&granted), "{granted}");
    assert_eq!(ask(&mut grants, 0, 1001, WRITE, 0), SpaceGrant { promised_bytes: granted, ..SpaceGrant::default() });
    for session in 1..=1000 {
        ask(&mut grants, 0, session, Demand::default(), 0);
    }
    assert_eq!(ask(&mut grants, 0, 1001, WRITE, 0), SpaceGrant { bytes: 64 * MIB, ..SpaceGrant::default() });
}

#[test]
fn held_unreported_and_reserved_bytes_are_not_granted() {
    let mut grants = SpaceGrants::default();
    ask(&mut grants, 0, 1, Demand { held_bytes: ROOM, ..Demand::default() }, 0);
    assert_eq!(ask(&mut grants, 0, 2, WRITE, 0).bytes, 0);
    ask(&mut grants, 0, 1, Demand::default(), ROOM);
    report(&mut grants, 1, &HOSTS);
    report(&mut grants, REPORT_DELAY_MS - 1, &HOSTS);
    assert_eq!(ask(&mut grants, REPORT_DELAY_MS - 1, 2, WRITE, 0).bytes, 0);
    report(&mut grants, REPORT_DELAY_MS, &HOSTS);
    grants.reserved.insert(ShardId(3), ROOM - 8 * MIB);
    let grant = ask(&mut grants, REPORT_DELAY_MS, 2, WRITE, 0);
    assert_eq!((grant.bytes, grant.has_reservations), (2 * MIB, true));
}

#[test]
fn a_new_leader_keeps_the_grant_of_a_mount_until_it_is_returned() {
    use forebay_env::{Durability, Kv, MemoryKv};

    use crate::sessions::Sessions;
    let (kv, mut sessions, mut stores) = (MemoryKv::new(), Sessions::default(), Batch::default());
    let paused = sessions.open(0, 0, ("n1".into(), "scratch".into()), &mut stores);
    sessions.renew(0, paused, true, &mut stores);
    for (held, left) in [(ROOM, 0), (0, WRITE.want_bytes)] {
        sessions.note_grant(paused, held, &mut stores);
        kv.write(std::mem::take(&mut stores), Durability::Flushed).unwrap();
        let mut grants = SpaceGrants::of(Sessions::load(0, &kv).unwrap().grants());
        assert_eq!(ask(&mut grants, 0, 99, WRITE, 0).bytes, left);
    }
}

#[test]
fn a_node_that_mounts_again_returns_the_grants_of_its_silent_mounts() {
    use forebay_wire::cluster::{AdminRequest, ClusterRequest};

    use crate::world::{GIB, World};
    let mut world = World::new(3, &[GIB], "2+1");
    world.ask(AdminRequest::CreateFs { name: "fs".into(), compression: Default::default() }).unwrap();
    let mount = |world: &mut World, client: &str| {
        let opened = world.request(ClusterRequest::OpenSession { client: client.into(), fs: "fs".into() });
        let ClusterReply::Session { session, .. } = opened else { panic!("{opened:?}") };
        world.request(ClusterRequest::KeepSession { session });
        world.request(ClusterRequest::GrantSpace(SpaceRequest { session, demand: WRITE, stored_bytes: 0 }));
        session
    };
    let free_after = |world: &mut World, seconds: u32, alive: &[SessionId]| {
        for _ in 0..seconds {
            alive.iter().for_each(|&session| drop(world.request(ClusterRequest::KeepSession { session })));
            world.beat();
        }
        let ClusterReply::Space(Some(space)) = world.request(ClusterRequest::Space) else { panic!("no space") };
        space.free_bytes
    };
    let all = free_after(&mut world, 0, &[]);
    let (crashed, beside, other) = (mount(&mut world, "n1"), mount(&mut world, "n1"), mount(&mut world, "n2"));
    assert_eq!(free_after(&mut world, 1, &[crashed]), all);
    assert_eq!(free_after(&mut world, 40, &[beside]), all - 2 * WRITE.want_bytes, "a mount beside it proves nothing");
    let next = mount(&mut world, "n1");
    assert_eq!(free_after(&mut world, 1, &[beside, next]), all - WRITE.want_bytes);
    let stored = Cluster::load(0, &world.kv).unwrap().unwrap();
    assert_eq!(Vec::from_iter(stored.grants.promises.into_keys()), [beside, other, next]);
    free_after(&mut world, 1, &[crashed]);
    assert_eq!(world.cluster.promise_counts(0)[0].1, 4 * WRITE.want_bytes, "it was only paused");
}
