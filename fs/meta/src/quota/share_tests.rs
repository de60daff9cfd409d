use proptest::prelude::*;

use super::*;

const SHARDS: u16 = 8;

/// Model shards, with one owner's usage and budgets.
#[derive(Default)]
struct Shards {
    usage: BTreeMap<ShardId, OwnerUsage>,
    before: BTreeMap<ShardId, Space>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Answer {
    Done,
    Wait,
    Refused,
}

impl Shards {
    fn new() -> Self {
        let usage = (0..SHARDS).map(|n| (ShardId(n), OwnerUsage::default())).collect();
        Self { usage, before: BTreeMap::new() }
    }

    fn add(&mut self, shard: u16, bytes: u64) -> Answer {
        let usage = self.usage.get_mut(&ShardId(shard)).unwrap();
        let after = usage.used.bytes + bytes;
        if let Some((_, Budget { bytes: Some(allowance), .. })) = usage.budget
            && after > allowance.up_to
        {
            usage.wanted.bytes = usage.wanted.bytes.max(after);
            return if allowance.is_last { Answer::Refused } else { Answer::Wait };
        }
        usage.used.bytes = after;
        Answer::Done
    }

    fn remove(&mut self, shard: u16, bytes: u64) {
        let used = &mut self.usage.get_mut(&ShardId(shard)).unwrap().used;
        used.bytes = used.bytes.saturating_sub(bytes);
    }

    /// Runs one round. With `some`, only every second shard gets its decision, as when a host does not answer.
    fn round(&mut self, limit: u64, some: bool) {
        let limits = Limits { bytes: Some(limit), inodes: None };
        let decisions = decide(Some(limits), &self.usage, &self.before);
        self.before = self.usage.iter().map(|(shard, usage)| (*shard, usage.used)).collect();
        for Decision { shard, after, budget } in decisions {
            if !some || shard.0 % 2 == 0 {
                let usage = self.usage.get_mut(&shard).unwrap();
                assert_eq!(usage.budget.map_or(0, |(number, _)| number), after);
                usage.budget = budget.map(|budget| (after + 1, budget));
            }
        }
        self.usage.values_mut().for_each(|usage| usage.wanted = Space::default());
    }

    fn used(&self) -> u64 {
        self.usage.values().map(|usage| usage.used.bytes).sum()
    }

    fn given(&self) -> u64 {
        let up_to = |usage: &OwnerUsage| {
            let allowance = usage.budget.and_then(|(_, budget)| budget.bytes);
            allowance.map_or(usage.used.bytes, |a| a.up_to.max(usage.used.bytes))
        };
        self.usage.values().map(up_to).sum()
    }
}

proptest! {
    #[test]
    fn budgets_never_add_up_to_more_than_the_limit(
        limit in 0_u64..10_000,
        steps in proptest::collection::vec((0..SHARDS, 0_u64..3_000, 0_u8..5), 1..200),
    ) {
        let mut shards = Shards::new();
        shards.round(limit, false);
        for (shard, bytes, what) in steps {
            match what {
                0 => shards.round(limit, false),
                1 => shards.round(limit, true),
                2 => shards.remove(shard, bytes),
                _ => drop(shards.add(shard, bytes)),
            }
            prop_assert!(shards.given() <= limit, "{} of {limit}", shards.given());
        }
    }

    #[test]
    fn a_lowered_limit_holds_after_one_round(limit in 1_000_u64..1_000_000, percent in 50_u64..100, used in 0_u64..100) {
        let mut shards = Shards::new();
        shards.round(limit, false);
        shards.add(0, used);
        shards.round(limit, false);
        let lower = limit * percent / 100;
        shards.round(lower, false);
        prop_assert!(shards.given() <= lower, "{} of {lower}", shards.given());
    }

    #[test]
    fn request_succeeds_if_and_only_if_it_fits_the_limit(
        limit in 1_u64..1_000_000,
        adds in proptest::collection::vec((0..SHARDS, 1_u64..100_000), 1..60),
    ) {
        let mut shards = Shards::new();
        shards.round(limit, false);
        for (shard, bytes) in adds {
            let fits = shards.used() + bytes <= limit;
            let mut rounds = 0;
            let answer = loop {
                match shards.add(shard, bytes) {
                    Answer::Wait => {}
                    // An earlier refusal may be out of date, because quota can become available again.
                    Answer::Refused if fits && rounds < 4 => {}
                    answer => break answer,
                }
                rounds += 1;
                prop_assert!(rounds < 8, "{bytes} of {limit} in {shard}: {:?}", shards.usage);
                shards.round(limit, false);
            };
            prop_assert_eq!(answer, if fits { Answer::Done } else { Answer::Refused });
        }
    }

    #[test]
    fn every_concurrent_request_gets_an_answer(
        limit in 1_u64..10_000,
        mut waiting in proptest::collection::btree_map(0..SHARDS, 1_u64..6_000, 2..8),
    ) {
        let mut shards = Shards::new();
        shards.round(limit, false);
        for _ in 0..4 * waiting.len() {
            for (shard, bytes) in waiting.clone() {
                let (fits, answer) = (shards.used() + bytes <= limit, shards.add(shard, bytes));
                prop_assert!(answer != Answer::Refused || !fits, "{bytes} in {shard}: {:?}", shards.usage);
                waiting.retain(|other, _| *other != shard || answer == Answer::Wait);
            }
            shards.round(limit, false);
            prop_assert!(shards.given() <= limit, "{} of {limit}", shards.given());
        }
        prop_assert!(waiting.is_empty(), "{waiting:?} wait: {:?}", shards.usage);
    }

    #[test]
    fn budgets_are_stable_when_usage_is(used in proptest::collection::vec(0_u64..1_000, usize::from(SHARDS))) {
        let mut shards = Shards::new();
        for (n, bytes) in (0..).zip(used) {
            shards.add(n, bytes);
        }
        for _ in 0..4 {
            shards.round(1 << 30, false);
        }
        let limits = Limits { bytes: Some(1 << 30), inodes: None };
        prop_assert_eq!(decide(Some(limits), &shards.usage, &shards.before), vec![]);
    }
}

#[test]
fn one_busy_shard_gets_most_of_what_is_free() {
    let mut shards = Shards::new();
    shards.round(1 << 30, false);
    for _ in 0..2 {
        shards.add(3, 1 << 20);
        shards.round(1 << 30, false);
    }
    let (_, budget) = shards.usage[&ShardId(3)].budget.unwrap();
    assert!(budget.bytes.unwrap().up_to > 1 << 29, "{budget:?}");
}

#[test]
fn of_two_requests_with_room_for_one_the_first_succeeds_and_the_second_is_refused() {
    let mut shards = Shards::new();
    shards.usage.retain(|shard, _| shard.0 < 2);
    let mut round = |requests: &[u16]| {
        shards.round(12, false);
        requests.iter().map(|shard| shards.add(*shard, 8)).collect::<Vec<_>>()
    };
    assert_eq!(round(&[0, 1]), [Answer::Wait, Answer::Wait]);
    assert_eq!(round(&[0, 1]), [Answer::Wait, Answer::Wait]);
    assert_eq!(round(&[0, 1]), [Answer::Done, Answer::Wait]);
    assert_eq!(round(&[1]), [Answer::Refused]);
}

#[test]
fn usage_above_a_new_limit_is_kept_but_cannot_grow() {
    let mut shards = Shards::new();
    shards.add(0, 500);
    shards.round(100, false);
    assert_eq!(shards.add(0, 1), Answer::Wait);
    shards.round(100, false);
    assert_eq!(shards.add(0, 1), Answer::Refused);
    assert_eq!(shards.add(1, 1), Answer::Wait);
}

#[test]
fn overshoot_by_a_log_is_not_counted_twice() {
    let mut shards = Shards::new();
    shards.round(1000, false);
    shards.usage.get_mut(&ShardId(2)).unwrap().used.bytes = 5000;
    shards.round(1000, false);
    assert_eq!(shards.add(2, 1), Answer::Wait);
    shards.round(5010, false);
    shards.round(5010, false);
    assert_eq!(shards.add(2, 1), Answer::Done, "{:?}", shards.usage);
}

#[test]
fn removed_quota_is_cleared_on_every_shard() {
    let mut shards = Shards::new();
    shards.round(100, false);
    let decisions = decide(None, &shards.usage, &shards.before);
    assert_eq!(decisions.len(), usize::from(SHARDS));
    assert!(decisions.iter().all(|decision| decision.budget.is_none() && decision.after == 1));
    shards.usage.values_mut().for_each(|usage| usage.budget = None);
    assert_eq!(decide(None, &shards.usage, &shards.before), vec![]);
}

#[test]
fn one_writer_fills_most_of_a_quota_in_a_few_rounds_among_many_shards() {
    let mut shards = Shards::new();
    shards.usage.extend((SHARDS..96).map(|n| (ShardId(n), OwnerUsage::default())));
    let mut rounds = 0;
    while shards.used() < 20 << 20 {
        shards.round(24 << 20, false);
        while shards.add(3, 1 << 20) == Answer::Done {}
        rounds += 1;
    }
    assert!(rounds <= 8, "{rounds} rounds");
}
