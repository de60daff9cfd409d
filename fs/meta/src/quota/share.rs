//! Divides a quota into per-shard budgets.
//!
//! Invariant: the budgets add up to at most the limit, apart from usage that existed when the limit was set. A budget
//! is therefore raised only from what is not allocated, and budget taken from a shard becomes available only once that
//! shard has applied the cut, which is in the next round.
//!
//! Free quota is divided among all shards, mostly among those whose usage grew since the last round or is waiting to. One busy shard
//! thus gets near the limit in a few rounds, and the others can start without waiting. A shard with a refused request
//! gets what that needs first. If it needs more than is left, it gets what is left, marked as the last. Requests that fit
//! only one at a time are served in the order of their shards.

use std::collections::BTreeMap;

use forebay_types::{Limits, ShardId, Space};
use forebay_wire::meta::{Allowance, Budget, OwnerUsage};

/// The weight of growing shards, all together, relative to the base share of one shard. With more shards than this,
/// it is their number.
const GROWING_WEIGHT: u128 = 15;
/// A budget changes only if the change exceeds the free quota per shard divided by this.
const WORTH_CHANGING: u64 = 4;
/// A budget stops being marked as the last once more than the limit divided by this is free.
const ROOM_AGAIN: u64 = 256;

/// A new budget for one shard, for [`QuotaChange::Share`](forebay_wire::meta::QuotaChange::Share).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decision {
    pub shard: ShardId,
    /// The number of the previous decision.
    pub after: u64,
    /// The shard's budget; `None` removes the quota.
    pub budget: Option<Budget>,
}

/// One shard's state for one limited quantity, bytes or inodes.
#[derive(Clone, Copy)]
struct Part {
    used: u64,
    grown: u64,
    /// How much more than `used` a refused request needs.
    need: u64,
    now: Option<Allowance>,
}

impl Part {
    fn new(used: u64, before: u64, wanted: u64, now: Option<Allowance>) -> Self {
        Self { used, grown: used.saturating_sub(before), need: wanted.saturating_sub(used), now }
    }

    fn up_to(&self) -> u64 {
        self.now.map_or(self.used, |now| now.up_to)
    }

    fn unused(&self) -> u64 {
        self.up_to().saturating_sub(self.used)
    }
}

/// Computes new budgets from the owner's current usage in each shard and its usage in the last round (`before`).
/// `limits` is `None` if the owner no longer has a quota. Every shard must be in `usage`.
pub fn decide(
    limits: Option<Limits>,
    usage: &BTreeMap<ShardId, OwnerUsage>,
    before: &BTreeMap<ShardId, Space>,
) -> Vec<Decision> {
    let after = |usage: &OwnerUsage| usage.budget.map_or(0, |(number, _)| number);
    let Some(limits) = limits else {
        let given = usage.iter().filter(|(_, usage)| usage.budget.is_some());
        return given.map(|(shard, usage)| Decision { shard: *shard, after: after(usage), budget: None }).collect();
    };
    let parts = |of: fn(Space) -> u64, allowance: fn(&Budget) -> Option<Allowance>| {
        let part = |(shard, usage): (&ShardId, &OwnerUsage)| {
            let used = of(usage.used);
            let before = before.get(shard).map_or(used, |space| of(*space));
            let now = usage.budget.as_ref().and_then(|(_, budget)| allowance(budget));
            Part::new(used, before, of(usage.wanted), now)
        };
        usage.iter().map(part).collect::<Vec<Part>>()
    };
    let bytes = allot(limits.bytes, &parts(|space| space.bytes, |budget| budget.bytes));
    let inodes = allot(limits.inodes, &parts(|space| space.inodes, |budget| budget.inodes));
    let decisions = usage.iter().zip(bytes.into_iter().zip(inodes)).map(|((shard, usage), (bytes, inodes))| {
        let budget = Budget { bytes, inodes };
        let changes = usage.budget.is_none_or(|(_, now)| now != budget);
        changes.then_some(Decision { shard: *shard, after: after(usage), budget: Some(budget) })
    });
    decisions.flatten().collect()
}

/// The new allowance of each shard.
fn allot(limit: Option<u64>, parts: &[Part]) -> Vec<Option<Allowance>> {
    let Some(limit) = limit else { return vec![None; parts.len()] };
    let sum = |of: fn(&Part) -> u64| parts.iter().map(of).fold(0, u64::saturating_add);
    let free = limit.saturating_sub(sum(|part| part.used));
    let (met, spare) = meet_needs(free, parts);
    let share = {
        // In 128 bits: limits go up to 2^64 bytes.
        // A waiting shard counts as growing. Otherwise the others would get back what they have just given up for it.
        let growth = |part: &Part| u128::from(part.grown) + u128::from(part.need.min(free));
        let (grown, shards) = (parts.iter().map(growth).sum::<u128>(), parts.len() as u128);
        let (even, weight) = (grown.max(1), GROWING_WEIGHT.max(shards));
        let all = shards * even + weight * grown;
        move |part: &Part| (u128::from(spare).saturating_mul(even + weight * growth(part)) / all) as u64
    };
    // Allocated budget stays allocated until its shard has applied a smaller one.
    let given = parts.iter().map(|part| part.up_to().max(part.used)).fold(0, u64::saturating_add);
    // While a request is waiting, or after the limit was lowered, reclaim even small amounts of unused budget.
    let is_short = given > limit || parts.iter().any(|part| part.need > 0);
    let worth = if is_short { 0 } else { spare / (parts.len().max(1) as u64 * WORTH_CHANGING) };
    let all_unused = sum(|part| if part.need > 0 { 0 } else { part.unused() });
    let mut left = limit.saturating_sub(given);
    let allow = |(part, met): (&Part, u64)| {
        let (now, wish) = (part.up_to(), part.used.saturating_add(met).saturating_add(share(part)));
        let up_to = if wish > now {
            // Usage beyond the budget already counts as allocated.
            let has = now.max(part.used);
            let more = wish.saturating_sub(has).min(left);
            let asked = part.need > 0 || part.now.is_none();
            let more = if asked || more > worth { more } else { 0 };
            left -= more;
            has + more
        } else if now - wish > worth {
            wish
        } else {
            now
        };
        let was_last = part.now.is_some_and(|now| now.is_last);
        let is_last = match part.need {
            0 => was_last && free <= limit / ROOM_AGAIN,
            // It is not the last while other shards have unused budget to reclaim.
            need => need > free && all_unused == 0,
        };
        Some(Allowance { up_to, is_last })
    };
    parts.iter().zip(met).map(allow).collect()
}

/// Divides `free` among the waiting shards. Returns each shard's amount, and what remains.
///
/// Needs are met whole, because shards that each hold a part of what they need would wait for each other. The order is
/// the same for every owner, and for bytes and inodes, for the same reason. The other shards then keep what they can
/// for their smaller requests.
fn meet_needs(mut free: u64, parts: &[Part]) -> (Vec<u64>, u64) {
    let passes: [fn(&Part, u64) -> u64; 3] =
        [|part, free| if part.need <= free { part.need } else { 0 }, |part, _| part.unused(), |part, _| part.need];
    let mut met = vec![0; parts.len()];
    for up_to in passes {
        for (part, met) in parts.iter().zip(&mut met) {
            let more = up_to(part, free).min(part.need).saturating_sub(*met).min(free);
            *met += more;
            free -= more;
        }
    }
    (met, free)
}

#[cfg(test)]
#[path = "share_tests.rs"]
mod tests;
