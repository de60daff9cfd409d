use forebay_types::Timestamp;
use forebay_wire::meta::{Grant, MetaReply};

use super::*;

const SHARD: ShardId = ShardId(0);

fn attr(n: u64, version: u64) -> Attr {
    let at = Timestamp::default();
    Attr {
        ino: InodeId::new(SHARD, n),
        kind: FileKind::Directory,
        mode: 0o755,
        nlink: 2,
        uid: 0,
        gid: 0,
        size: 0,
        allocated_bytes: 0,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: at,
        mtime: at,
        ctime: at,
        btime: at,
        rdev: 0,
        generation: 0,
        version,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 0,
    }
}

fn good() -> LeaseCache {
    let mut cache = LeaseCache::default();
    cache.registered(SHARD, 7, &[], 100);
    cache
}

impl LeaseCache {
    fn learn_as(&mut self, ticket: Ticket, number: u64, attr: &Attr, mode: LeaseMode) -> bool {
        self.accept_grant(ticket, number, &Grant { attr: *attr, mode, for_us: None, after: 0 })
    }
}

fn learn(cache: &mut LeaseCache, n: u64, version: u64) {
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(n, version), LeaseMode::Shared));
    cache.end(ticket);
}

#[test]
fn a_dropped_lease_is_unclaimed_until_an_invalidation_that_began_after_the_drop_has_ended() {
    let drops: [fn(&mut LeaseCache, InodeId); 3] = [
        |cache, ino| cache.invalidate(ino),
        |cache, _| cache.invalidate_directories(),
        |cache, ino| assert!(!cache.begin_write_back(ino, None, false, 1)),
    ];
    for drop_lease in drops {
        let (mut cache, ino) = (good(), attr(1, 1).ino);
        let numbers = [1, 2].map(|version| {
            learn(&mut cache, 1, version);
            assert_eq!((cache.unclaimed(SHARD), cache.dropped_count()), (vec![ino], 0));
            drop_lease(&mut cache, ino);
            cache.last_drop(ino).unwrap()
        });
        cache.invalidated_above(ino, numbers[0]);
        assert_eq!((cache.len(), cache.unclaimed(SHARD), cache.unclaimed(ShardId(1))), (0, vec![ino], vec![]));
        cache.invalidated_above(ino, numbers[1]);
        assert_eq!((cache.unclaimed(SHARD), cache.dropped_count()), (vec![], 0));
    }
}

#[test]
fn a_dropped_lease_is_claimed_while_its_data_is_flushed() {
    let (mut cache, file) = (good(), attr(1, 1));
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &file, LeaseMode::Exclusive) && cache.begin_write_back(file.ino, None, false, 1));
    assert_eq!((cache.unclaimed(SHARD), cache.exclusive(SHARD)), (vec![], vec![(file.ino, 1)]));
    cache.end_write_back(file.ino);
    assert_eq!((cache.unclaimed(SHARD), cache.exclusive(SHARD)), (vec![file.ino], vec![]));
}

#[test]
fn grant_is_cached_until_the_lease_expires() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ino = attr(1, 3).ino;
    assert_eq!(cache.attr(ino, 99).map(|attr| attr.version), Some(3));
    assert_eq!(cache.valid_for(ino.shard(), 90), 10);
    assert_eq!(cache.attr(ino, 100), None);
    assert_eq!(cache.lapse(99), []);
    assert_eq!(cache.lapse(100), [SHARD]);
    assert_eq!(cache.lapse(101), [], "once");
    cache.renewed(SHARD, 7, 0, 150);
    assert_eq!(cache.attr(ino, 149).map(|attr| attr.version), Some(3));
    cache.renewed(SHARD, 6, 0, 900);
    assert_eq!(cache.attr(ino, 200), None, "the grant belongs to another registration");
}

/// A revocation overtakes the reply to this client's own change. A grant with the attributes from before that change
/// must not be cached afterwards.
#[test]
fn grant_older_than_an_uncached_own_change_is_rejected() {
    let mut cache = good();
    let ino = attr(1, 3).ino;
    let change = cache.begin(SHARD, 0);
    cache.release_lease(ino, None);
    let read = cache.begin(SHARD, 0);
    assert!(!cache.learn_as(change, 7, &attr(1, 4), LeaseMode::Shared));
    cache.end(change);
    assert!(!cache.learn_as(read, 7, &attr(1, 3), LeaseMode::Shared));
    cache.end(read);
    assert_eq!(cache.attr(ino, 0), None);
    learn(&mut cache, 1, 4);
    assert_eq!(cache.attr(ino, 0).map(|attr| attr.version), Some(4));
}

#[test]
fn grant_overtaken_by_a_revocation_is_rejected() {
    let mut cache = good();
    let ino = attr(1, 3).ino;
    let (before, other) = (cache.begin(SHARD, 0), cache.begin(SHARD, 0));
    cache.release_lease(ino, None);
    let after = cache.begin(SHARD, 0);
    assert!(!cache.learn_as(before, 7, &attr(1, 3), LeaseMode::Shared));
    cache.end(before);
    assert!(!cache.learn_as(other, 7, &attr(1, 3), LeaseMode::Shared));
    cache.end(other);
    assert!(cache.learn_as(after, 7, &attr(1, 4), LeaseMode::Shared));
    cache.end(after);
    assert!(cache.shards[&SHARD].released.is_empty(), "nothing is kept of it");
}

/// Two clients request the same delegation, so this client's shared lease is revoked before its grant arrives. If it
/// rejected that grant as older than the revocation, neither client would get the directory.
#[test]
fn grant_issued_after_a_revocation_is_accepted() {
    let mut cache = good();
    let (ino, ticket) = (attr(1, 3).ino, cache.begin(SHARD, 0));
    assert!(!cache.begin_write_back(ino, None, false, 5));
    let grant = |after| Grant { attr: attr(1, 3), mode: LeaseMode::Exclusive, for_us: None, after };
    assert!(!cache.accept_grant(ticket, 7, &grant(4)) && cache.accept_grant(ticket, 7, &grant(5)));
    // A release for any other reason still voids the grant.
    cache.release_lease(ino, None);
    assert!(!cache.accept_grant(ticket, 7, &grant(5)));
}

#[test]
fn grant_from_another_registration_is_rejected() {
    let mut cache = good();
    let ticket = cache.begin(SHARD, 0);
    cache.registered(SHARD, 8, &[], 200);
    assert!(!cache.learn_as(ticket, 7, &attr(1, 3), LeaseMode::Shared));
}

/// The leader forgets its grants when it processes a registration, which is before its reply arrives.
#[test]
fn cache_is_disabled_during_registration() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ticket = cache.begin(SHARD, 0);
    assert_eq!(cache.begin_registration(SHARD), 100);
    assert_eq!(cache.attr(attr(1, 3).ino, 50), None);
    assert!(!cache.learn_as(ticket, 7, &attr(2, 3), LeaseMode::Shared));
    cache.renewed(SHARD, 7, 0, 500);
    assert_eq!(cache.attr(attr(1, 3).ino, 50), None, "an answer to an older poll renews nothing");
    assert_eq!(cache.begin_registration(SHARD), 0, "the one before has not been answered");
    cache.registered(SHARD, 8, &[], 200);
    assert!(cache.is_valid(SHARD, 150));
}

#[test]
fn older_attributes_do_not_replace_newer_ones() {
    let mut cache = good();
    learn(&mut cache, 1, 5);
    learn(&mut cache, 1, 4);
    assert_eq!(cache.attr(attr(1, 0).ino, 0).map(|attr| attr.version), Some(5));
}

#[test]
fn entries_are_cached_only_at_their_directory_version() {
    let mut cache = good();
    let (dir, name) = (attr(1, 0).ino, Bytes::from_static(b"n"));
    cache.learn_name(dir, 5, &name, None, EntrySource::Used);
    assert_eq!(cache.name(dir, b"n", 0), None, "the directory is not cached");
    learn(&mut cache, 1, 5);
    cache.learn_name(dir, 4, &name, None, EntrySource::Used);
    assert_eq!(cache.name(dir, b"n", 0), None, "the entry is older than the directory");
    cache.learn_name(dir, 5, &name, None, EntrySource::Used);
    assert_eq!(cache.name(dir, b"n", 0), Some(None));
    cache.release_lease(dir, None);
    learn(&mut cache, 1, 6);
    assert_eq!(cache.name(dir, b"n", 0), None);
}

#[test]
fn entry_in_flux_is_cached_only_after_a_single_change() {
    let mut cache = good();
    let (dir, name) = (attr(1, 0).ino, Bytes::from_static(b"n"));
    let made = Some((attr(2, 0).ino, FileKind::Regular));
    learn(&mut cache, 1, 5);
    cache.learn_name(dir, 5, &name, None, EntrySource::Used);
    cache.begin_change(dir, &name);
    assert_eq!(cache.name(dir, b"n", 0), None);
    cache.learn_name(dir, 5, &name, None, EntrySource::Used);
    assert_eq!(cache.name(dir, b"n", 0), None);
    cache.end_change(dir, &name, Some(made));
    assert_eq!(cache.name(dir, b"n", 0), Some(made));
    // The order of two concurrent changes is unknown.
    cache.begin_change(dir, &name);
    cache.begin_change(dir, &name);
    cache.end_change(dir, &name, Some(None));
    cache.end_change(dir, &name, Some(made));
    assert_eq!(cache.name(dir, b"n", 0), None);
    assert!(cache.pending_changes.is_empty());
}

#[test]
fn registration_keeps_only_reclaimed_exclusive_leases() {
    let mut cache = good();
    learn(&mut cache, 1, 5);
    let ticket = cache.begin(SHARD, 0);
    for n in [2, 3] {
        assert!(cache.learn_as(ticket, 7, &attr(n, 1), LeaseMode::Exclusive));
    }
    cache.end(ticket);
    let mut exclusive = cache.exclusive(SHARD);
    exclusive.sort_unstable();
    assert_eq!(exclusive, [(attr(2, 0).ino, 1), (attr(3, 0).ino, 1)]);
    cache.registered(SHARD, 8, &[attr(3, 0).ino], 200);
    assert_eq!(cache.len(), 1);
    assert_eq!(cache.attr(attr(3, 0).ino, 150), None, "others may have linked it meanwhile");
    assert_eq!(cache.mode(attr(3, 0).ino, 150), Some(LeaseMode::Exclusive));
    cache.release_lease(attr(3, 0).ino, Some(LeaseMode::Shared));
    assert_eq!(cache.mode(attr(3, 0).ino, 150), Some(LeaseMode::Shared));
}

/// A full revocation arrives during the flush for a downgrade. Releasing at once would let the other client read stale
/// data.
#[test]
fn flush_delays_every_release_and_is_reclaimed() {
    let (mut cache, ino) = (good(), attr(1, 5).ino);
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(1, 5), LeaseMode::Exclusive));
    cache.end(ticket);
    assert!(cache.begin_write_back(ino, Some(LeaseMode::Shared), false, ANY));
    assert_eq!(cache.mode(ino, 50), Some(LeaseMode::Shared));
    assert!(cache.begin_write_back(ino, None, false, ANY), "the first is not over");
    assert_eq!(cache.mode(ino, 50), None);
    cache.end_write_back(ino);
    assert_eq!(cache.exclusive(SHARD), [(ino, 5)], "a leader must not grant it to other clients");
    cache.end_write_back(ino);
    assert_eq!(cache.exclusive(SHARD), []);
    learn(&mut cache, 1, 6);
    assert!(!cache.begin_write_back(ino, None, false, ANY), "a shared lease has no write-back");
    assert_eq!(cache.exclusive(SHARD), []);
}

/// A slow RPC changes a directory whose lease is released and acquired again meanwhile.
#[test]
fn overtaken_grant_still_updates_attributes() {
    let mut cache = good();
    let slow = cache.begin(SHARD, 0);
    learn(&mut cache, 1, 3);
    let ino = attr(1, 3).ino;
    cache.release_lease(ino, None);
    learn(&mut cache, 1, 4);
    assert!(!cache.learn_as(slow, 7, &attr(1, 5), LeaseMode::Exclusive));
    assert_eq!(cache.attr(ino, 50).map(|attr| attr.version), Some(5));
    assert_eq!(cache.mode(ino, 50), Some(LeaseMode::Shared), "no more than that");
}

/// The reply to a create arrives after another client has removed the entry again.
#[test]
fn change_is_not_cached_unless_leased_throughout() {
    let (mut cache, name) = (good(), Bytes::from_static(b"n"));
    let dir = attr(1, 3).ino;
    cache.begin_change(dir, &name);
    learn(&mut cache, 1, 3);
    cache.end_change(dir, &name, Some(Some((attr(2, 1).ino, FileKind::Regular))));
    assert_eq!(cache.name(dir, b"n", 50), None);
    cache.begin_change(dir, &name);
    cache.release_lease(dir, None);
    learn(&mut cache, 1, 4);
    cache.end_change(dir, &name, Some(None));
    assert_eq!(cache.name(dir, b"n", 50), None);
}

/// A full dentry cache must evict. Otherwise every new name costs an RPC while the listed directories stay leased.
#[test]
fn full_dentry_cache_still_accepts_entries() {
    const NAMES: usize = 600_000;
    let name = |n: usize| Bytes::from(n.to_string());
    for learned in [EntrySource::Used, EntrySource::Ahead] {
        let (mut cache, dir) = (good(), attr(1, 5).ino);
        learn(&mut cache, 1, 5);
        (0..NAMES).for_each(|n| cache.learn_name(dir, 5, &name(n), None, learned));
        assert!((NAMES - 100_000..NAMES).all(|n| cache.name(dir, &name(n), 0) == Some(None)));
        assert_eq!(cache.name(dir, &name(0), 0), None, "the oldest entry was evicted");
    }
}

#[test]
fn entries_are_dropped_with_the_directory_lease() {
    let (mut cache, dir) = (good(), attr(1, 5).ino);
    learn(&mut cache, 1, 5);
    let [used, listed, changed] = ["used", "listed", "changed"].map(Bytes::from);
    cache.learn_name(dir, 5, &used, None, EntrySource::Used);
    cache.learn_name(dir, 5, &listed, None, EntrySource::Ahead);
    cache.begin_change(dir, &changed);
    cache.end_change(dir, &changed, Some(None));
    let valid_lease = |cache: &LeaseCache| [&used, &listed, &changed].map(|name| cache.name(dir, name, 0));
    assert_eq!(valid_lease(&cache), [Some(None); 3]);
    cache.release_lease(dir, None);
    learn(&mut cache, 1, 6);
    assert_eq!(valid_lease(&cache), [None; 3]);
}

#[test]
fn invalidation_drops_attributes_but_keeps_exclusive_lease() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(2, 3), LeaseMode::Exclusive));
    cache.end(ticket);
    let slow = cache.begin(SHARD, 0);
    for n in [1, 2] {
        cache.invalidate(attr(n, 0).ino);
        assert_eq!(cache.attr(attr(n, 0).ino, 50), None);
    }
    assert_eq!(cache.mode(attr(1, 0).ino, 50), None);
    assert_eq!(cache.mode(attr(2, 0).ino, 50), Some(LeaseMode::Exclusive), "the lease was not revoked");
    cache.learn_as(slow, 7, &attr(2, 3), LeaseMode::Exclusive);
    assert_eq!(cache.attr(attr(2, 0).ino, 50), None, "an earlier RPC may return stale attributes");
}

#[test]
fn directory_invalidation_spares_delegations_and_files() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(2, 3), LeaseMode::Exclusive));
    assert!(cache.learn_as(ticket, 7, &Attr { kind: FileKind::Regular, ..attr(3, 3) }, LeaseMode::Shared));
    cache.end(ticket);
    cache.invalidate_directories();
    let valid_lease = [1, 2, 3].map(|n| cache.attr(attr(n, 0).ino, 50).is_some());
    assert_eq!(valid_lease, [false, true, true]);
}

#[test]
fn unanswered_or_rerouted_operation_is_uncertain() {
    let attempted = |numbers: &[u64]| {
        let mut attempted = AttemptTracker::default();
        numbers.iter().for_each(|number| attempted.sent(*number));
        [attempted.is_uncertain(true), attempted.is_uncertain(false)]
    };
    assert_eq!(attempted(&[]), [false, false], "it was never sent");
    assert_eq!(attempted(&[4, 4]), [false, true]);
    assert_eq!(attempted(&[4, 5]), [true, true]);
}

/// This client creates an entry on the shard before the delegation reply arrives, so that reply shows the old directory.
#[test]
fn delegation_is_installed_only_at_the_cached_version() {
    let mut cache = good();
    let (ticket, ino) = (cache.begin(SHARD, 0), attr(1, 1).ino);
    let answer = |version| {
        let grants = vec![Grant { attr: attr(1, version), mode: LeaseMode::Exclusive, for_us: None, after: 0 }];
        MetaAnswer { reply: MetaReply::Done, grants, stale: Vec::new() }
    };
    assert!(cache.learn_as(ticket, 7, &attr(1, 2), LeaseMode::Exclusive));
    assert!(cache.learn_as(ticket, 7, &attr(1, 1), LeaseMode::Exclusive));
    assert!(!cache.may_take_over(ino, &answer(1), 50));
    assert!(cache.may_take_over(ino, &answer(2), 50));
    assert!(!cache.may_take_over(ino, &answer(2), 100), "leases have expired");
    let nothing = MetaAnswer::from(MetaReply::Done);
    assert!(!cache.may_take_over(ino, &nothing, 50));
    cache.invalidate(ino);
    assert!(!cache.may_take_over(ino, &answer(2), 50));
    cache.release_lease(ino, None);
    assert!(!cache.may_take_over(ino, &answer(2), 50));
}

/// A lost batch must not reach its shard late, after its directory is delegated again.
#[test]
fn start_over_keeps_leases_but_rejects_new_grants() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let (ino, ticket) = (attr(1, 3).ino, cache.begin(SHARD, 0));
    assert!(cache.reset_registration(SHARD) && !cache.reset_registration(SHARD), "once");
    assert!(!cache.reset_registration(ShardId(5)), "that shard was never called");
    assert_eq!((cache.number(SHARD), cache.registrations().count()), (0, 0));
    assert!(!cache.learn_as(ticket, 7, &attr(2, 1), LeaseMode::Shared));
    cache.renewed(SHARD, 7, 0, 200);
    assert_eq!(cache.attr(ino, 99).map(|attr| attr.version), Some(3));
    assert_eq!(cache.attr(ino, 100), None);
    assert_eq!(cache.begin_registration(SHARD), 100);
}

/// A rename between two links to one file leaves both. If the second link is created during the rename, the client must
/// not cache the source as gone.
#[test]
fn rename_result_needs_a_real_change_and_no_overlap() {
    let (a, b) = (Bytes::from("a"), Bytes::from("b"));
    let (dir, file) = (attr(1, 3).ino, Some((attr(5, 1).ino, FileKind::Regular)));
    let happened = MetaAnswer {
        reply: MetaReply::Done,
        grants: vec![Grant { attr: attr(1, 4), mode: LeaseMode::Shared, for_us: None, after: 0 }],
        stale: Vec::new(),
    };
    let begun = || {
        let mut cache = good();
        learn(&mut cache, 1, 3);
        cache.begin_change(dir, &a);
        cache.begin_change(dir, &b);
        cache
    };
    let after = |cache: &LeaseCache, how, known, answer: &MetaAnswer| {
        cache.renamed((dir, &a), (dir, &b), (how, file, known), answer)
    };
    let gone = [Some(None), Some(file)];
    assert_eq!(after(&begun(), RenameHow::Replace, Some(None), &happened), gone);
    assert_eq!(after(&begun(), RenameHow::Replace, None, &happened), gone);
    assert_eq!(after(&begun(), RenameHow::Exchange, None, &happened), [None, Some(file)]);
    assert_eq!(after(&begun(), RenameHow::Exchange, Some(file), &happened), [Some(file), Some(file)]);
    assert_eq!(after(&begun(), RenameHow::Replace, Some(None), &MetaReply::Done.into()), [None, None]);
    let mut cache = begun();
    cache.begin_change(dir, &a);
    assert_eq!(after(&cache, RenameHow::Replace, Some(None), &happened), [None, None], "another change is in flight");
    let mut cache = begun();
    cache.invalidate(dir);
    assert_eq!(after(&cache, RenameHow::Replace, Some(None), &happened), [None, None], "others have changed it");
    assert_eq!(cache.renamed((dir, &a), (dir, &a), (RenameHow::Replace, file, Some(file)), &happened), [None, None]);
    let (mut cache, other) = (begun(), attr(9, 1));
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.accept_grant(ticket, 7, &Grant { attr: other, mode: LeaseMode::Shared, for_us: None, after: 0 }));
    cache.begin_change(other.ino, &b);
    let exchanged = cache.renamed((dir, &a), (other.ino, &b), (RenameHow::Exchange, file, Some(file)), &happened);
    assert_eq!(exchanged, [None, Some(file)], "nothing says that others have not changed the other directory");
}

fn for_a_moment(cache: &mut LeaseCache, now: Nanos, version: u64, for_us: u32) -> bool {
    let ticket = cache.begin(SHARD, now);
    let grant = Grant { attr: attr(1, version), mode: LeaseMode::Shared, for_us: Some(for_us), after: 0 };
    let learned = cache.accept_grant(ticket, 7, &grant);
    cache.end(ticket);
    learned
}

#[test]
fn ttl_starts_when_the_request_is_sent() {
    let mut cache = LeaseCache::default();
    cache.registered(SHARD, 7, &[], 1_000_000_000);
    let (dir, name, child) = (attr(1, 3).ino, Bytes::from_static(b"a"), Some((attr(2, 1).ino, FileKind::Directory)));
    assert!(for_a_moment(&mut cache, 1000, 3, 10));
    cache.learn_name(dir, 2, &name, None, EntrySource::Used);
    assert_eq!(cache.name(dir, b"a", 2000), None, "that was another version");
    cache.learn_name(dir, 3, &name, child, EntrySource::Used);
    assert_eq!((cache.attr(dir, 9999), cache.name(dir, b"a", 9999)), (Some(&attr(1, 3)), Some(child)));
    assert_eq!((cache.attr(dir, 10_000), cache.name(dir, b"a", 10_000)), (None, None));
    // The kernel may not cache it, even if it asks just after the TTL has expired.
    assert_eq!(
        (cache.remaining_ttl(dir, 2000), cache.remaining_ttl(dir, 10_000), cache.remaining_ttl(attr(2, 1).ino, 0)),
        (0, 0, 1_000_000_000)
    );
    // Entries survive a new TTL at the same version.
    assert!(for_a_moment(&mut cache, 20_000, 3, 10));
    assert_eq!(cache.name(dir, b"a", 20_001), Some(child));
    assert!(for_a_moment(&mut cache, 20_002, 4, 10));
    assert_eq!((cache.attr(dir, 20_003), cache.name(dir, b"a", 20_003)), (Some(&attr(1, 4)), None));
    assert!(!for_a_moment(&mut cache, 20_001, 3, 10), "the answers came the other way round");
    // A new leader does not know of the TTL.
    cache.begin_registration(SHARD);
    assert!(!for_a_moment(&mut cache, 20_004, 4, 10));
    cache.registered(SHARD, 8, &[], 1_000_000_000);
    assert_eq!(cache.attr(dir, 20_005), None);
}

#[test]
fn lease_takes_precedence_over_ttl() {
    let mut cache = LeaseCache::default();
    cache.registered(SHARD, 7, &[], 1_000_000_000);
    assert!(for_a_moment(&mut cache, 0, 3, 10));
    learn(&mut cache, 1, 4);
    let dir = attr(1, 4).ino;
    assert_eq!((cache.attr(dir, 50_000), cache.remaining_ttl(dir, 50_000)), (Some(&attr(1, 4)), 999_950_000));
    assert!(!for_a_moment(&mut cache, 60_000, 4, 10));
}

/// Reporting a file's new size and then the old one would make a mapping of the new part fail with SIGBUS.
#[test]
fn attributes_never_go_backwards_before_a_revocation() {
    let mut cache = good();
    learn(&mut cache, 1, 2);
    assert_eq!(cache.in_order(&attr(1, 3), 0).version, 2, "the lease counts");
    assert_eq!(cache.in_order(&attr(1, 3), 100).version, 3, "until it has ended");

    let (earlier, later) = (cache.begin(SHARD, 0), cache.begin(SHARD, 0));
    assert_eq!(cache.in_order(&attr(2, 3), 0).version, 3);
    cache.end(later);
    assert!(!cache.learn_as(earlier, 7, &attr(2, 2), LeaseMode::Shared), "its answer was overtaken");
    assert_eq!(cache.attr(attr(2, 2).ino, 0), None);
}

#[test]
fn oldest_grants_are_evicted_first() {
    let mut cache = good();
    [5, 3, 9, 1, 5].into_iter().for_each(|n| learn(&mut cache, n, 1));
    let numbers = |all: &[EvictionCandidate]| all.iter().map(|old| old.ino.counter()).collect::<Vec<_>>();
    assert_eq!(numbers(&cache.oldest(9, 0)), [3, 9, 1, 5]);
    assert_eq!(cache.oldest(9, 100), [], "no leader can revoke them");
    let oldest = cache.oldest(3, 0);
    assert_eq!(numbers(&oldest), [3, 9, 1]);
    cache.release_lease(oldest[0].ino, None);
    learn(&mut cache, 9, 2);
    assert_eq!(oldest.iter().map(|old| cache.is_old(old)).collect::<Vec<_>>(), [false, false, true]);
}

#[test]
fn new_file_is_evicted_before_its_directory() {
    let mut cache = good();
    let (dir, file, ticket) = (attr(1, 1), Attr { kind: FileKind::Regular, ..attr(2, 1) }, cache.begin(SHARD, 0));
    assert!([dir, file].iter().all(|attr| cache.learn_as(ticket, 7, attr, LeaseMode::Exclusive)));
    assert_eq!(cache.oldest(1, 0)[0].ino, file.ino);
}
