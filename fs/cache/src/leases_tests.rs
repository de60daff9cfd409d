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
    cache.introduced(SHARD, 7, &[], 100);
    cache
}

impl LeaseCache {
    fn learn_as(&mut self, ticket: Ticket, number: u64, attr: &Attr, mode: LeaseMode) -> bool {
        self.take_in(ticket, number, &Grant { attr: *attr, mode, for_us: None, after: 0 })
    }
}

fn learn(cache: &mut LeaseCache, n: u64, version: u64) {
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(n, version), LeaseMode::Shared));
    cache.end(ticket);
}

#[test]
fn what_was_granted_is_believed_until_the_lease_ends() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ino = attr(1, 3).ino;
    assert_eq!(cache.attr(ino, 99).map(|attr| attr.version), Some(3));
    assert_eq!(cache.good_for(ino.shard(), 90), 10);
    assert_eq!(cache.attr(ino, 100), None);
    assert_eq!(cache.lapse(99), []);
    assert_eq!(cache.lapse(100), [SHARD]);
    assert_eq!(cache.lapse(101), [], "once");
    cache.renewed(SHARD, 7, 0, 150);
    assert_eq!(cache.attr(ino, 149).map(|attr| attr.version), Some(3));
    cache.renewed(SHARD, 6, 0, 900);
    assert_eq!(cache.attr(ino, 200), None, "that was another introduction");
}

/// Found by the simulator: a revocation had overtaken the answer to this client's own change, and what an older answer granted
/// was believed after it.
#[test]
fn what_was_granted_before_an_own_change_that_could_not_be_learned_is_not_believed() {
    let mut cache = good();
    let ino = attr(1, 3).ino;
    let change = cache.begin(SHARD, 0);
    cache.give_up(ino, None);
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
fn a_grant_that_a_revocation_has_overtaken_is_not_believed() {
    let mut cache = good();
    let ino = attr(1, 3).ino;
    let (before, other) = (cache.begin(SHARD, 0), cache.begin(SHARD, 0));
    cache.give_up(ino, None);
    let after = cache.begin(SHARD, 0);
    assert!(!cache.learn_as(before, 7, &attr(1, 3), LeaseMode::Shared));
    cache.end(before);
    assert!(!cache.learn_as(other, 7, &attr(1, 3), LeaseMode::Shared));
    cache.end(other);
    assert!(cache.learn_as(after, 7, &attr(1, 4), LeaseMode::Shared));
    cache.end(after);
    assert!(cache.shards[&SHARD].given_up.is_empty(), "nothing is kept of it");
}

/// A client that asked for a directory was asked for what it believed of it, by another who asked too, and then took what it was granted
/// for older than that: neither had the directory.
#[test]
fn what_was_granted_after_a_revocation_counts_whatever_comes_first() {
    let mut cache = good();
    let (ino, ticket) = (attr(1, 3).ino, cache.begin(SHARD, 0));
    assert!(!cache.begin_write_back(ino, None, false, 5));
    let grant = |after| Grant { attr: attr(1, 3), mode: LeaseMode::Exclusive, for_us: None, after };
    assert!(!cache.take_in(ticket, 7, &grant(4)) && cache.take_in(ticket, 7, &grant(5)));
    // But not where something else was a reason to believe it no more.
    cache.give_up(ino, None);
    assert!(!cache.take_in(ticket, 7, &grant(5)));
}

#[test]
fn a_grant_under_another_introduction_is_not_believed() {
    let mut cache = good();
    let ticket = cache.begin(SHARD, 0);
    cache.introduced(SHARD, 8, &[], 200);
    assert!(!cache.learn_as(ticket, 7, &attr(1, 3), LeaseMode::Shared));
}

/// The leader forgets what it granted when it takes an introduction in, which is before its answer arrives.
#[test]
fn nothing_is_learned_or_believed_while_an_introduction_is_under_way() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ticket = cache.begin(SHARD, 0);
    assert_eq!(cache.begin_introduction(SHARD), 100);
    assert_eq!(cache.attr(attr(1, 3).ino, 50), None);
    assert!(!cache.learn_as(ticket, 7, &attr(2, 3), LeaseMode::Shared));
    cache.renewed(SHARD, 7, 0, 500);
    assert_eq!(cache.attr(attr(1, 3).ino, 50), None, "an answer to an older poll renews nothing");
    assert_eq!(cache.begin_introduction(SHARD), 0, "the one before has not been answered");
    cache.introduced(SHARD, 8, &[], 200);
    assert!(cache.is_good(SHARD, 150));
}

#[test]
fn older_attributes_do_not_replace_newer_ones() {
    let mut cache = good();
    learn(&mut cache, 1, 5);
    learn(&mut cache, 1, 4);
    assert_eq!(cache.attr(attr(1, 0).ino, 0).map(|attr| attr.version), Some(5));
}

#[test]
fn names_are_believed_as_of_their_directory() {
    let mut cache = good();
    let (dir, name) = (attr(1, 0).ino, Bytes::from_static(b"n"));
    cache.learn_name(dir, 5, &name, None, Learned::Used);
    assert_eq!(cache.name(dir, b"n", 0), None, "the directory is not believed");
    learn(&mut cache, 1, 5);
    cache.learn_name(dir, 4, &name, None, Learned::Used);
    assert_eq!(cache.name(dir, b"n", 0), None, "what was told is older than the directory");
    cache.learn_name(dir, 5, &name, None, Learned::Used);
    assert_eq!(cache.name(dir, b"n", 0), Some(None));
    cache.give_up(dir, None);
    learn(&mut cache, 1, 6);
    assert_eq!(cache.name(dir, b"n", 0), None);
}

#[test]
fn a_name_in_flux_is_not_believed_and_learned_when_its_only_change_is_answered() {
    let mut cache = good();
    let (dir, name) = (attr(1, 0).ino, Bytes::from_static(b"n"));
    let made = Some((attr(2, 0).ino, FileKind::Regular));
    learn(&mut cache, 1, 5);
    cache.learn_name(dir, 5, &name, None, Learned::Used);
    cache.begin_change(dir, &name);
    assert_eq!(cache.name(dir, b"n", 0), None);
    cache.learn_name(dir, 5, &name, None, Learned::Used);
    assert_eq!(cache.name(dir, b"n", 0), None);
    cache.end_change(dir, &name, Some(made));
    assert_eq!(cache.name(dir, b"n", 0), Some(made));
    // Two at once: who was first nobody knows.
    cache.begin_change(dir, &name);
    cache.begin_change(dir, &name);
    cache.end_change(dir, &name, Some(None));
    cache.end_change(dir, &name, Some(made));
    assert_eq!(cache.name(dir, b"n", 0), None);
    assert!(cache.flux.is_empty());
}

#[test]
fn a_new_leader_is_told_of_exclusive_leases_and_the_rest_is_given_up() {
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
    cache.introduced(SHARD, 8, &[attr(3, 0).ino], 200);
    assert_eq!(cache.len(), 1);
    assert_eq!(cache.attr(attr(3, 0).ino, 150), None, "others may have linked it meanwhile");
    assert_eq!(cache.mode(attr(3, 0).ino, 150), Some(LeaseMode::Exclusive));
    cache.give_up(attr(3, 0).ino, Some(LeaseMode::Shared));
    assert_eq!(cache.mode(attr(3, 0).ino, 150), Some(LeaseMode::Shared));
}

/// Found by two nodes that changed files in turn: one was asked for a file altogether while it wrote it back to share it, and gave it
/// up at once, so that the other read what was before.
#[test]
fn what_is_written_back_keeps_everybody_who_gives_it_up_waiting_and_is_claimed_until_then() {
    let (mut cache, ino) = (good(), attr(1, 5).ino);
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(1, 5), LeaseMode::Exclusive));
    cache.end(ticket);
    assert!(cache.begin_write_back(ino, Some(LeaseMode::Shared), false, ANY));
    assert_eq!(cache.mode(ino, 50), Some(LeaseMode::Shared));
    assert!(cache.begin_write_back(ino, None, false, ANY), "the first is not over");
    assert_eq!(cache.mode(ino, 50), None);
    cache.end_write_back(ino);
    assert_eq!(cache.exclusive(SHARD), [(ino, 5)], "a leader must not let others at it");
    cache.end_write_back(ino);
    assert_eq!(cache.exclusive(SHARD), []);
    learn(&mut cache, 1, 6);
    assert!(!cache.begin_write_back(ino, None, false, ANY), "nothing is written behind what is shared");
    assert_eq!(cache.exclusive(SHARD), []);
}

/// Found by the simulator (seed 123): a program's slow call changed a directory that was given up and believed again meanwhile.
#[test]
fn newer_attributes_are_taken_from_an_answer_whose_grant_was_overtaken() {
    let mut cache = good();
    let slow = cache.begin(SHARD, 0);
    learn(&mut cache, 1, 3);
    let ino = attr(1, 3).ino;
    cache.give_up(ino, None);
    learn(&mut cache, 1, 4);
    assert!(!cache.learn_as(slow, 7, &attr(1, 5), LeaseMode::Exclusive));
    assert_eq!(cache.attr(ino, 50).map(|attr| attr.version), Some(5));
    assert_eq!(cache.mode(ino, 50), Some(LeaseMode::Shared), "no more than that");
}

/// Found by the simulator (seed 208): the answer to a create came late, when another client had removed the name again.
#[test]
fn a_name_is_not_learned_from_a_change_that_began_before_its_directory_was_believed() {
    let (mut cache, name) = (good(), Bytes::from_static(b"n"));
    let dir = attr(1, 3).ino;
    cache.begin_change(dir, &name);
    learn(&mut cache, 1, 3);
    cache.end_change(dir, &name, Some(Some((attr(2, 1).ino, FileKind::Regular))));
    assert_eq!(cache.name(dir, b"n", 50), None);
    cache.begin_change(dir, &name);
    cache.give_up(dir, None);
    learn(&mut cache, 1, 4);
    cache.end_change(dir, &name, Some(None));
    assert_eq!(cache.name(dir, b"n", 50), None);
}

/// A mount that had listed half a million names learned no others for as long as it believed their directories: it asked for each, each time.
#[test]
fn names_are_learned_however_many_there_were_before() {
    const NAMES: usize = 600_000;
    let name = |n: usize| Bytes::from(n.to_string());
    for learned in [Learned::Used, Learned::Ahead] {
        let (mut cache, dir) = (good(), attr(1, 5).ino);
        learn(&mut cache, 1, 5);
        (0..NAMES).for_each(|n| cache.learn_name(dir, 5, &name(n), None, learned));
        assert!((NAMES - 100_000..NAMES).all(|n| cache.name(dir, &name(n), 0) == Some(None)));
        assert_eq!(cache.name(dir, &name(0), 0), None, "there is no room for all");
    }
}

#[test]
fn names_go_with_the_lease_of_their_directory_and_do_not_come_back_with_the_next() {
    let (mut cache, dir) = (good(), attr(1, 5).ino);
    learn(&mut cache, 1, 5);
    let [used, listed, changed] = ["used", "listed", "changed"].map(Bytes::from);
    cache.learn_name(dir, 5, &used, None, Learned::Used);
    cache.learn_name(dir, 5, &listed, None, Learned::Ahead);
    cache.begin_change(dir, &changed);
    cache.end_change(dir, &changed, Some(None));
    let believed = |cache: &LeaseCache| [&used, &listed, &changed].map(|name| cache.name(dir, name, 0));
    assert_eq!(believed(&cache), [Some(None); 3]);
    cache.give_up(dir, None);
    learn(&mut cache, 1, 6);
    assert_eq!(believed(&cache), [None; 3]);
}

#[test]
fn a_change_of_which_nothing_is_told_outdates_what_is_known_and_takes_no_right_away() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(2, 3), LeaseMode::Exclusive));
    cache.end(ticket);
    let slow = cache.begin(SHARD, 0);
    for n in [1, 2] {
        cache.outdate(attr(n, 0).ino);
        assert_eq!(cache.attr(attr(n, 0).ino, 50), None);
    }
    assert_eq!(cache.mode(attr(1, 0).ino, 50), None);
    assert_eq!(cache.mode(attr(2, 0).ino, 50), Some(LeaseMode::Exclusive), "it has not been asked for");
    cache.learn_as(slow, 7, &attr(2, 3), LeaseMode::Exclusive);
    assert_eq!(cache.attr(attr(2, 0).ino, 50), None, "a call that began before may tell of what was before");
}

#[test]
fn directories_are_believed_no_more_but_for_those_that_nobody_else_changes() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.learn_as(ticket, 7, &attr(2, 3), LeaseMode::Exclusive));
    assert!(cache.learn_as(ticket, 7, &Attr { kind: FileKind::Regular, ..attr(3, 3) }, LeaseMode::Shared));
    cache.end(ticket);
    cache.outdate_directories();
    let believed = [1, 2, 3].map(|n| cache.attr(attr(n, 0).ino, 50).is_some());
    assert_eq!(believed, [false, true, true]);
}

#[test]
fn an_operation_is_uncertain_that_had_no_answer_or_was_sent_to_two_leaders() {
    let attempted = |numbers: &[u64]| {
        let mut attempted = Attempted::default();
        numbers.iter().for_each(|number| attempted.sent(*number));
        [attempted.is_uncertain(true), attempted.is_uncertain(false)]
    };
    assert_eq!(attempted(&[]), [false, false], "it was never sent");
    assert_eq!(attempted(&[4, 4]), [false, true]);
    assert_eq!(attempted(&[4, 5]), [true, true]);
}

/// Found by the simulator (seed 1506): a directory was delegated, this client made a name in it by its shard, and then the answer came
/// that delegates it as it was before.
#[test]
fn a_directory_is_taken_over_only_as_it_is_known() {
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
    assert!(!cache.may_take_over(ino, &answer(2), 100), "leases have run out");
    let nothing = MetaAnswer::from(MetaReply::Done);
    assert!(!cache.may_take_over(ino, &nothing, 50));
    cache.outdate(ino);
    assert!(!cache.may_take_over(ino, &answer(2), 50));
    cache.give_up(ino, None);
    assert!(!cache.may_take_over(ino, &answer(2), 50));
}

/// Found by the simulator (seed 22): what was lost came to its shard late, when its directory was delegated again.
#[test]
fn who_starts_over_believes_as_long_as_before_and_learns_nothing_until_it_has() {
    let mut cache = good();
    learn(&mut cache, 1, 3);
    let (ino, ticket) = (attr(1, 3).ino, cache.begin(SHARD, 0));
    assert!(cache.start_over(SHARD) && !cache.start_over(SHARD), "once");
    assert!(!cache.start_over(ShardId(5)), "nothing was ever asked of that one");
    assert_eq!((cache.number(SHARD), cache.standings().count()), (0, 0));
    assert!(!cache.learn_as(ticket, 7, &attr(2, 1), LeaseMode::Shared));
    cache.renewed(SHARD, 7, 0, 200);
    assert_eq!(cache.attr(ino, 99).map(|attr| attr.version), Some(3));
    assert_eq!(cache.attr(ino, 100), None);
    assert_eq!(cache.begin_introduction(SHARD), 100);
}

/// Found by the simulator (seed 9000000000197): a rename between two names of one file, of which the second was made while it was
/// under way, left both, and the client believed that the first is gone.
#[test]
fn what_a_rename_leaves_is_known_only_where_something_has_happened_and_nothing_else_was_under_way() {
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
    assert_eq!(after(&cache, RenameHow::Replace, Some(None), &happened), [None, None], "another change is under way");
    let mut cache = begun();
    cache.outdate(dir);
    assert_eq!(after(&cache, RenameHow::Replace, Some(None), &happened), [None, None], "others have changed it");
    assert_eq!(cache.renamed((dir, &a), (dir, &a), (RenameHow::Replace, file, Some(file)), &happened), [None, None]);
    let (mut cache, other) = (begun(), attr(9, 1));
    let ticket = cache.begin(SHARD, 0);
    assert!(cache.take_in(ticket, 7, &Grant { attr: other, mode: LeaseMode::Shared, for_us: None, after: 0 }));
    cache.begin_change(other.ino, &b);
    let exchanged = cache.renamed((dir, &a), (other.ino, &b), (RenameHow::Exchange, file, Some(file)), &happened);
    assert_eq!(exchanged, [None, Some(file)], "nothing says that others have not changed the other directory");
}

fn for_a_moment(cache: &mut LeaseCache, now: Nanos, version: u64, for_us: u32) -> bool {
    let ticket = cache.begin(SHARD, now);
    let grant = Grant { attr: attr(1, version), mode: LeaseMode::Shared, for_us: Some(for_us), after: 0 };
    let learned = cache.take_in(ticket, 7, &grant);
    cache.end(ticket);
    learned
}

#[test]
fn what_is_believed_for_a_moment_is_believed_from_when_it_was_asked_for() {
    let mut cache = LeaseCache::default();
    cache.introduced(SHARD, 7, &[], 1_000_000_000);
    let (dir, name, child) = (attr(1, 3).ino, Bytes::from_static(b"a"), Some((attr(2, 1).ino, FileKind::Directory)));
    assert!(for_a_moment(&mut cache, 1000, 3, 10));
    cache.learn_name(dir, 2, &name, None, Learned::Used);
    assert_eq!(cache.name(dir, b"a", 2000), None, "that was another version");
    cache.learn_name(dir, 3, &name, child, Learned::Used);
    assert_eq!((cache.attr(dir, 9999), cache.name(dir, b"a", 9999)), (Some(&attr(1, 3)), Some(child)));
    assert_eq!((cache.attr(dir, 10_000), cache.name(dir, b"a", 10_000)), (None, None));
    // Nobody else is let believe it, nor who asks a little late.
    assert_eq!(
        (cache.lasts(dir, 2000), cache.lasts(dir, 10_000), cache.lasts(attr(2, 1).ino, 0)),
        (0, 0, 1_000_000_000)
    );
    // The names of a version stay.
    assert!(for_a_moment(&mut cache, 20_000, 3, 10));
    assert_eq!(cache.name(dir, b"a", 20_001), Some(child));
    assert!(for_a_moment(&mut cache, 20_002, 4, 10));
    assert_eq!((cache.attr(dir, 20_003), cache.name(dir, b"a", 20_003)), (Some(&attr(1, 4)), None));
    assert!(!for_a_moment(&mut cache, 20_001, 3, 10), "the answers came the other way round");
    // Another leader does not know of it.
    cache.begin_introduction(SHARD);
    assert!(!for_a_moment(&mut cache, 20_004, 4, 10));
    cache.introduced(SHARD, 8, &[], 1_000_000_000);
    assert_eq!(cache.attr(dir, 20_005), None);
}

#[test]
fn a_lease_is_more_than_a_moment() {
    let mut cache = LeaseCache::default();
    cache.introduced(SHARD, 7, &[], 1_000_000_000);
    assert!(for_a_moment(&mut cache, 0, 3, 10));
    learn(&mut cache, 1, 4);
    let dir = attr(1, 4).ino;
    assert_eq!((cache.attr(dir, 50_000), cache.lasts(dir, 50_000)), (Some(&attr(1, 4)), 999_950_000));
    assert!(!for_a_moment(&mut cache, 60_000, 4, 10));
}

/// A node told a file's new size, then its old one again, and a mapping of what was new ended by SIGBUS.
#[test]
fn who_is_told_of_a_change_before_his_lease_is_asked_for_never_goes_back() {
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
fn room_is_made_of_what_was_granted_longest_ago() {
    let mut cache = good();
    [5, 3, 9, 1, 5].into_iter().for_each(|n| learn(&mut cache, n, 1));
    let numbers = |all: &[Old]| all.iter().map(|old| old.ino.counter()).collect::<Vec<_>>();
    assert_eq!(numbers(&cache.oldest(9, 0)), [3, 9, 1, 5]);
    assert_eq!(cache.oldest(9, 100), [], "nobody is there to ask for them");
    let oldest = cache.oldest(3, 0);
    assert_eq!(numbers(&oldest), [3, 9, 1]);
    cache.give_up(oldest[0].ino, None);
    learn(&mut cache, 9, 2);
    assert_eq!(oldest.iter().map(|old| cache.is_old(old)).collect::<Vec<_>>(), [false, false, true]);
}

#[test]
fn what_was_made_in_a_directory_makes_room_before_that() {
    let mut cache = good();
    let (dir, file, ticket) = (attr(1, 1), Attr { kind: FileKind::Regular, ..attr(2, 1) }, cache.begin(SHARD, 0));
    assert!([dir, file].iter().all(|attr| cache.learn_as(ticket, 7, attr, LeaseMode::Exclusive)));
    assert_eq!(cache.oldest(1, 0)[0].ino, file.ino);
}
