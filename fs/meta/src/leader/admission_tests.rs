use super::*;

const SHARD: ShardId = ShardId(3);
const FIRST: SessionId = SessionId(1);
const SECOND: SessionId = SessionId(2);

fn register_session(table: &mut LeaseTable, session: SessionId) -> u64 {
    table.introduce(session, 1, &[], 0).unwrap().0
}

#[test]
fn session_needs_its_current_registration_number() {
    let mut table = LeaseTable::new(1, [], 0);
    let unregistered = Err(MetaError::NotIntroduced { shard: SHARD });
    assert_eq!(table.admit(SHARD, FIRST, 0, 0), unregistered);
    let number = register_session(&mut table, FIRST);
    assert_eq!(table.admit(SHARD, FIRST, number + 1, 0), unregistered);
    assert_eq!(table.admit(SHARD, FIRST, number, 0), Ok(()));
    assert_eq!(table.admit(SHARD, HOST_SESSION, 0, 0), Ok(()));
}

#[test]
fn new_leader_is_busy_until_every_session_has_used_its_number() {
    let mut table = LeaseTable::new(1, [FIRST, SECOND], 0);
    let (first, second) = (register_session(&mut table, FIRST), register_session(&mut table, SECOND));
    assert_eq!(table.admit(SHARD, FIRST, first, 0), Err(MetaError::Busy));
    assert_eq!(table.admit(SHARD, HOST_SESSION, 0, 0), Err(MetaError::Busy));
    assert_eq!(table.admit_internal(0), Err(MetaError::Busy));
    assert_eq!(table.admit(SHARD, SECOND, second, 0), Ok(()));
    assert_eq!(table.admit_internal(0), Ok(()));
}

#[test]
fn new_leader_stops_waiting_when_the_old_leases_have_expired() {
    let table = LeaseTable::new(1, [FIRST], 0);
    assert_eq!(table.admit_internal(0), Err(MetaError::Busy));
    assert_eq!(table.admit_internal(3_600_000_000_000), Ok(()));
}
