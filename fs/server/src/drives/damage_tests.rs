use forebay_types::{LifetimeClass, PgId, StripeId};

use super::*;

const DRIVE: DriveId = DriveId(3);

fn chunk(shard: u16, sequence: u64) -> ChunkKey {
    (StripeId::new(PgId(1), ShardId(shard), LifetimeClass::Job, sequence), 2)
}

#[test]
fn damage_is_reported_once_until_rewritten() {
    let damage = Damage::default();
    assert!(damage.found(DRIVE, chunk(0, 1)));
    assert!(!damage.found(DRIVE, chunk(0, 1)), "reported once");
    assert_eq!(damage.unreported()[&(ShardId(0), DRIVE)], [chunk(0, 1)]);
    damage.mark_reported(DRIVE, &[chunk(0, 1)]);
    assert!(damage.unreported().is_empty() && !damage.found(DRIVE, chunk(0, 1)));
    damage.mark_repaired(DRIVE, chunk(0, 1));
    assert!(damage.found(DRIVE, chunk(0, 1)), "damaged again");
}

#[test]
fn reports_are_per_shard_and_skip_repaired_chunks() {
    let damage = Damage::default();
    damage.suspect(DRIVE, chunk(0, 1));
    damage.suspect(DRIVE, chunk(1, 2));
    damage.found(DriveId(4), chunk(1, 2));
    damage.suspect(DRIVE, chunk(1, 3));
    damage.mark_repaired(DRIVE, chunk(1, 3));
    let unreported = damage.unreported();
    assert_eq!(unreported.len(), 3);
    assert_eq!(unreported[&(ShardId(1), DRIVE)], [chunk(1, 2)]);
    for sequence in 0..2 * MAX_TRACKED as u64 {
        damage.suspect(DRIVE, chunk(2, sequence));
    }
    assert_eq!(damage.known().unreported.len(), MAX_TRACKED);
    assert_eq!(damage.unreported()[&(ShardId(2), DRIVE)].len(), limits::STRIPES_PER_QUESTION);
}
