use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn ino(counter: u64) -> InodeId {
    InodeId::new(ShardId(0), counter)
}

#[test]
fn inode_stays_open_until_the_last_close() {
    let mut opens = Opens::default();
    assert!(!opens.open(ino(1), false));
    opens.open(ino(1), true);
    assert_eq!(opens.close(ino(1), None), CloseOutcome::StaysOpen);
    assert_eq!(opens.register(ShardId(0)), (vec![OpenInode { ino: ino(1), write: true }], vec![]));
    assert_eq!(opens.register(ShardId(1)), (vec![], vec![]), "that is another shard");
    assert_eq!(opens.close(ino(1), None), CloseOutcome::Ends { told: true }, "the leader heard of it");
    assert_eq!(opens.register(ShardId(0)), (vec![], vec![]));
    assert_eq!(opens.close(ino(1), None), CloseOutcome::Ends { told: false }, "it was not open");
}

#[test]
fn read_only_close_is_deferred_and_reopen_needs_no_rpc() {
    let mut opens = Opens::default();
    opens.open(ino(1), false);
    assert_eq!(opens.close(ino(1), Some(5)), CloseOutcome::Ends { told: false }, "its shard knows nothing of it");
    opens.open(ino(1), false);
    opens.tell(ino(1));
    assert_eq!(opens.close(ino(1), Some(5)), CloseOutcome::Deferred);
    assert!(opens.is_close_deferred(ino(1)) && !opens.is_open(ino(1)) && opens.all().next().is_none());
    assert!(opens.open(ino(1), false), "its shard treats it as open");
    assert!(!opens.is_close_deferred(ino(1)) && opens.is_open(ino(1)));
    assert!(!opens.open(ino(1), true), "but not for writing");
    opens.close(ino(1), Some(6));
    assert_eq!(
        opens.close(ino(1), Some(6)),
        CloseOutcome::Ends { told: true },
        "a written file's close is not deferred"
    );
}

#[test]
fn deferred_close_ends_on_request_or_timeout() {
    let mut opens = Opens::default();
    for n in 1..=3 {
        opens.open(ino(n), false);
        opens.tell(ino(n));
        opens.close(ino(n), Some(n));
    }
    assert!(opens.end_deferred_close(ino(2)) && !opens.end_deferred_close(ino(2)));
    assert_eq!(opens.flush_expired_closes(DEFERRED_CLOSE_NS), []);
    assert_eq!(opens.flush_expired_closes(DEFERRED_CLOSE_NS + 1), [ino(1)]);
    assert_eq!(opens.register(ShardId(0)), (vec![], vec![ino(3)]), "it is not reported to a new leader");
    assert!(opens.inodes.is_empty() && opens.deferred.is_empty());
}

#[test]
fn oldest_deferred_closes_are_evicted_first() {
    let mut opens = Opens::default();
    for n in 0..=MAX_DEFERRED_CLOSES as u64 {
        assert!(!opens.is_over_limit());
        opens.open(ino(n), false);
        opens.tell(ino(n));
        opens.close(ino(n), Some(n));
    }
    assert!(opens.is_over_limit());
    let ended = opens.flush_expired_closes(0);
    assert_eq!(ended.len(), MAX_DEFERRED_CLOSES / 8 + 1);
    assert_eq!(ended, (0..ended.len() as u64).map(ino).collect::<Vec<_>>());
    assert_eq!(opens.flush_expired_closes(0), []);
}

#[test]
fn prefetched_opens_are_deferred_unless_closed_meanwhile() {
    let mut opens = Opens::default();
    opens.open(ino(1), false);
    opens.tell(ino(1));
    opens.open(ino(2), false);
    opens.begin_prefetch();
    opens.close(ino(1), None);
    let refused = opens.end_prefetch([(ino(1), true), (ino(2), true), (ino(3), false), (ino(4), true)], 5);
    assert_eq!(refused, [ino(1), ino(3)]);
    assert!(opens.is_close_deferred(ino(4)) && !opens.is_close_deferred(ino(2)) && opens.closed.is_empty());
    assert!(opens.open(ino(4), false), "its shard treats it as open");
    assert_eq!(opens.close(ino(2), None), CloseOutcome::Ends { told: true }, "its shard has opened it too");
}

/// A step of the model test. The shard must know every reported open, and eventually see every close.
#[derive(Clone, Debug)]
enum Step {
    Open(u64, bool),
    Close(u64, bool),
    EndRest(u64),
    /// The shard opens a file for a prefetch. Only one prefetch is in flight at a time.
    AskAhead(u64),
    /// The prefetch's reply arrives.
    PrefetchReply,
    Register,
}

fn step() -> impl Strategy<Value = Step> {
    let file = 0_u64..3;
    prop_oneof![
        (file.clone(), any::<bool>()).prop_map(|(file, write)| Step::Open(file, write)),
        (file.clone(), any::<bool>()).prop_map(|(file, is_close_deferred)| Step::Close(file, is_close_deferred)),
        file.clone().prop_map(Step::EndRest),
        file.prop_map(Step::AskAhead),
        Just(Step::PrefetchReply),
        Just(Step::Register),
    ]
}

proptest! {
    #[test]
    fn shard_sees_every_open_and_every_close(steps in proptest::collection::vec(step(), 1..60)) {
        let mut opens = Opens::default();
        let (mut counts, mut shard) = (BTreeMap::<u64, u32>::new(), BTreeMap::<InodeId, bool>::new());
        // The file of the prefetch in flight, with the registration count from before it.
        let (mut unheard, mut introductions) = (None::<(Option<InodeId>, u32)>, 0);
        for step in steps {
            match step {
                Step::Open(file, write) => {
                    *counts.entry(file).or_default() += 1;
                    if opens.open(ino(file), write) {
                        prop_assert!(!write && shard.contains_key(&ino(file)), "the shard was not asked and does not know");
                    } else {
                        opens.tell(ino(file));
                        *shard.entry(ino(file)).or_default() |= write;
                    }
                }
                Step::Close(file, is_close_deferred) => {
                    let count = counts.entry(file).or_default();
                    if *count == 0 {
                        continue;
                    }
                    *count -= 1;
                    match opens.close(ino(file), is_close_deferred.then_some(0)) {
                        CloseOutcome::StaysOpen => prop_assert!(*count > 0),
                        CloseOutcome::Deferred => prop_assert!(*count == 0 && !shard[&ino(file)], "a written file's close was deferred"),
                        CloseOutcome::Ends { told } => prop_assert_eq!(shard.remove(&ino(file)).is_some(), told),
                    }
                }
                Step::EndRest(file) => {
                    if opens.end_deferred_close(ino(file)) {
                        prop_assert!(counts.get(&file).is_none_or(|count| *count == 0));
                        shard.remove(&ino(file));
                    }
                }
                Step::AskAhead(file) => {
                    if unheard.is_none() {
                        opens.begin_prefetch();
                        let is_new = !shard.contains_key(&ino(file));
                        shard.entry(ino(file)).or_default();
                        unheard = Some((is_new.then_some(ino(file)), introductions));
                    }
                }
                Step::PrefetchReply => {
                    if let Some((opened, known)) = unheard.take() {
                        let refused = opens.end_prefetch(opened.map(|ino| (ino, known == introductions)), 0);
                        shard.retain(|ino, _| !refused.contains(ino));
                    }
                }
                Step::Register => {
                    introductions += 1;
                    let (open, ended) = opens.register(ShardId(0));
                    ended.iter().for_each(|ino| assert!(shard.remove(ino).is_some()));
                    let known: Vec<InodeId> = open.iter().map(|open| open.ino).collect();
                    // A new leader learns only of the reported files.
                    shard.retain(|ino, _| known.contains(ino));
                    prop_assert_eq!(known, shard.keys().copied().collect::<Vec<_>>());
                }
            }
            let is_heard = |ino: &InodeId| unheard.is_none_or(|(opened, _)| opened != Some(*ino));
            let open: Vec<InodeId> = counts.iter().filter(|(_, count)| **count > 0).map(|(file, _)| ino(*file)).collect();
            prop_assert_eq!(opens.all().collect::<Vec<_>>(), open);
            prop_assert!(shard.keys().filter(|ino| is_heard(ino)).all(|ino| opens.is_open(*ino) || opens.is_close_deferred(*ino)), "it would stay for ever");
        }
    }
}
