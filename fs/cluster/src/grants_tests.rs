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

/// Balancing evens out the stored bytes, and can leave the drives with different numbers of slots.
#[test]
fn only_what_every_group_can_take_is_room() {
    let mut map = crate::world::formed(4, &[1024 * MIB], "2+1");
    let drives: Vec<DriveStats> = map.drives.iter().map(|drive| DriveStats::empty(drive.id, 1024 * MIB)).collect();
    let room_mib = |map: &ClusterMap| room_bytes(map, drives.iter()) / MIB;
    let even_mib = room_mib(&map);
    assert_eq!(even_mib, certain_bytes(&map, &drives[0]) * 4 / 3 * 2 / MIB);

    let (from, to) = (drives[0].drive, drives[1].drive);
    for group in map.groups.iter_mut().filter(|group| !group.drives.contains(&to)) {
        *group.drives.iter_mut().find(|drive| **drive == from).unwrap() = to;
    }
    // Now every stripe has a chunk on that drive.
    assert_eq!(room_mib(&map), even_mib * 3 / 4);
}
