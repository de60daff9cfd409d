use forebay_types::ShardId;

use super::super::claims;
use super::*;

const SHARD: ShardId = ShardId(0);
const BYTES: ByteRange = ByteRange { offset: 10, len: 10 };

fn file() -> InodeId {
    InodeId::new(SHARD, 5)
}

fn grant(after: u64) -> MetaReply {
    MetaReply::Ranges { ino: file(), ranges: vec![BYTES], after }
}

/// A cache that holds [`BYTES`] until time 100.
fn holding() -> LeaseCache {
    let mut cache = LeaseCache::default();
    cache.registered(SHARD, 7, &[], 100);
    let ticket = cache.begin(SHARD, 0);
    cache.accept_ranges(ticket, 7, &grant(0));
    cache.end(ticket);
    cache
}

fn reclaimed(cache: &LeaseCache) -> Vec<(InodeId, bool)> {
    claims(cache, SHARD, &[], true).iter().map(|claim| (claim.ino, claim.is_for_ranges())).collect()
}

#[test]
fn revoked_range_lease_is_unclaimed_from_its_flush_until_its_invalidation() {
    let mut cache = holding();
    assert!(cache.begin_write_back(file(), None, false, 1) && cache.unclaimed(SHARD).is_empty());
    cache.end_write_back(file());
    assert_eq!((reclaimed(&cache), cache.unclaimed(SHARD)), (vec![], vec![file()]));
    cache.invalidated_above(file(), cache.last_drop(file()).unwrap());
    assert_eq!(cache.unclaimed(SHARD), []);
}

#[test]
fn range_lease_covers_only_its_bytes_and_time() {
    let cache = holding();
    assert!(cache.holds_range(file(), BYTES, 99) && !cache.holds_range(file(), BYTES, 100));
    assert!(!cache.holds_range(file(), ByteRange::new(10, 11), 0));
    assert!(cache.mode(file(), 0).is_none() && cache.attr(file(), 0).is_none());
}

#[test]
fn grant_that_a_revocation_overtook_is_rejected() {
    let mut cache = holding();
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.begin_write_back(file(), None, false, 3));
    cache.accept_ranges(ticket, 7, &grant(2));
    cache.accept_ranges(ticket, 6, &grant(3));
    assert!(!cache.holds_range(file(), BYTES, 0));
    cache.accept_ranges(ticket, 7, &grant(3));
    assert!(cache.holds_range(file(), BYTES, 0));
}

#[test]
fn ranges_are_reclaimed_until_they_are_flushed() {
    let mut cache = holding();
    cache.invalidate(file());
    cache.begin_registration(SHARD);
    assert_eq!(reclaimed(&cache), [(file(), true)]);
    cache.registered(SHARD, 8, &[file()], 100);
    assert!(!cache.holds_range(file(), BYTES, 0), "the new leader does not know the bytes");
    assert_eq!(reclaimed(&cache), [(file(), true)]);
    assert!(cache.begin_write_back(file(), None, false, 1) && cache.writes_back_ranges(file()));
    assert_eq!(reclaimed(&cache), [(file(), true)]);
    cache.end_write_back(file());
    assert!(reclaimed(&cache).is_empty());

    let mut cache = holding();
    cache.registered(SHARD, 8, &[], 100);
    assert!(reclaimed(&cache).is_empty());
}
