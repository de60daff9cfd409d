//! Turns findings into an ordered list of repairs.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, ShardId, StripeId};
use forebay_wire::meta::{Finding, FsckHold, FsckRead, Held, Loan, Repair, SplitFacts, SplitOf};

use super::splits::Splits;

/// Whether any finding is damage within a shard. Such damage is repaired first, because cross-shard findings may be
/// only its consequence.
pub(super) fn has_damage_within(found: &BTreeSet<Finding>) -> bool {
    found.iter().any(is_within)
}

fn is_within(finding: &Finding) -> bool {
    matches!(
        finding,
        Finding::Unreadable { .. }
            | Finding::LostHold(_)
            | Finding::NamesOfNothing { .. }
            | Finding::CookieMismatch { .. }
            | Finding::Count { .. }
            | Finding::BadExtent { .. }
            | Finding::StripeLive { .. }
            | Finding::StripeState { .. }
            // Otherwise, recounting would mark a stripe as garbage when the record of a reference to it was lost.
            | Finding::UnknownLoan { .. }
            | Finding::Usage { .. }
            | Finding::Owner { .. }
            | Finding::Counter { .. }
            | Finding::StrayName { .. }
            | Finding::LonePart { .. }
            | Finding::MissingPart { .. }
            | Finding::PartDiffers { .. }
    )
}

/// The information that planning needs besides the findings.
pub(super) struct PlanContext<'a> {
    /// The version and entry count of each judged inode.
    pub if_unchanged: &'a BTreeMap<InodeId, (u64, u32)>,
    pub lost_and_found: Option<InodeId>,
    pub splits: &'a Splits,
}

/// Returns the repairs for the findings, in the order in which they must run.
pub(super) fn repairs(found: &BTreeSet<Finding>, known: &PlanContext<'_>) -> Vec<(ShardId, Repair)> {
    let within = has_damage_within(found);
    let mut all: Vec<(u32, ShardId, Repair)> = Vec::new();
    let mut stripes: BTreeMap<ShardId, BTreeSet<StripeId>> = BTreeMap::new();
    let mut loans: BTreeMap<ShardId, Vec<Loan>> = BTreeMap::new();
    for finding in found.iter().filter(|finding| !within || is_within(finding)) {
        if let Finding::StripeLive { shard, stripe, .. } | Finding::StripeState { shard, stripe } = finding {
            stripes.entry(*shard).or_default().insert(*stripe);
        }
        if let Finding::UnknownLoan { shard, loan } = finding {
            loans.entry(*shard).or_default().push(*loan);
        }
        all.extend(of_finding(finding, known));
    }
    for (shard, loans) in loans {
        all.extend(loans.chunks(FsckRead::INODES_MAX).map(|some| (2, shard, Repair::Loans { loans: some.to_vec() })));
    }
    for (shard, stripes) in stripes {
        let stripes = Vec::from_iter(stripes);
        for some in stripes.chunks(FsckRead::INODES_MAX) {
            all.push((3, shard, Repair::Stripes { stripes: some.to_vec() }));
        }
    }
    // A stable sort, so repairs of equal rank stay in the order of their findings.
    all.sort_by_key(|(rank, _, _)| *rank);
    let mut repairs: Vec<(ShardId, Repair)> = Vec::new();
    for (_, shard, repair) in all {
        if repairs.last().is_none_or(|(of, last)| (*of, last) != (shard, &repair)) {
            repairs.push((shard, repair));
        }
    }
    repairs
}

/// The repairs for one finding, each with its rank (lowest runs first) and its shard.
fn of_finding(finding: &Finding, known: &PlanContext<'_>) -> Vec<(u32, ShardId, Repair)> {
    let PlanContext { if_unchanged, lost_and_found, splits } = *known;
    let version = |ino: &InodeId| if_unchanged.get(ino).map(|(version, _)| *version);
    let one = |rank, shard, repair| vec![(rank, shard, repair)];
    match finding {
        Finding::Unreadable { shard, key } => one(0, *shard, Repair::Row { key: key.clone() }),
        Finding::LostHold(hold) => one(1, holder_of(hold), Repair::Hold(hold.clone())),
        Finding::NamesOfNothing { dir: ino, .. }
        | Finding::CookieMismatch { dir: ino, .. }
        | Finding::Count { ino, .. }
        | Finding::BadExtent { ino, .. } => one(2, ino.shard(), Repair::Inode { ino: *ino }),
        Finding::DanglingName { dir, name, ino, .. } | Finding::ExtraName { dir, name, ino, .. } => {
            one(4, dir.shard(), Repair::Name { dir: *dir, name: name.clone(), ino: *ino, kind: None })
        }
        Finding::WrongKind { dir, name, ino, kind, .. } => {
            one(4, dir.shard(), Repair::Name { dir: *dir, name: name.clone(), ino: *ino, kind: Some(*kind) })
        }
        Finding::Links { ino, found, .. } => match version(ino) {
            Some(version) => one(5, ino.shard(), Repair::Links { ino: *ino, version, names: *found }),
            None => Vec::new(),
        },
        Finding::WrongParent { ino, found, .. } => match version(ino) {
            Some(version) => one(5, ino.shard(), Repair::Parent { ino: *ino, version, parent: *found }),
            None => Vec::new(),
        },
        Finding::Orphan { ino, listed: true, .. } => one(5, ino.shard(), Repair::Orphan { ino: *ino, version: 0 }),
        Finding::Orphan { ino, listed: false, .. } => match if_unchanged.get(ino) {
            Some((version, 0)) => one(5, ino.shard(), Repair::Orphan { ino: *ino, version: *version }),
            _ => Vec::new(),
        },
        Finding::Usage { shard, .. } | Finding::Owner { shard, .. } => one(3, *shard, Repair::Usage),
        Finding::Counter { shard, .. } => one(0, *shard, Repair::Counters),
        Finding::StrayName { dir, name, ino, .. } => {
            one(2, dir.shard(), Repair::Stray { dir: *dir, name: name.clone(), ino: *ino })
        }
        Finding::LonePart { ino, .. } => match version(ino) {
            Some(version) => one(2, ino.shard(), Repair::LonePart { ino: *ino, version }),
            None => Vec::new(),
        },
        Finding::MissingPart { dir, part, .. } | Finding::PartDiffers { dir, part, .. } => {
            let Some(SplitFacts { facts, of: SplitOf::Directory { parts }, .. }) = splits.get(*dir) else {
                return Vec::new();
            };
            let Some(index) = parts.iter().position(|other| other == part) else { return Vec::new() };
            let (index, of, facts) = (index as u16, parts.len() as u16, facts.clone());
            one(2, part.shard(), Repair::Part { ino: *part, dir: *dir, index, of, facts })
        }
        Finding::StripeLive { .. } | Finding::StripeState { .. } | Finding::UnknownLoan { .. } => Vec::new(),
        Finding::Unreachable { ino, kind, .. } => match lost_and_found {
            Some(dir) => one(7, dir.shard(), Repair::Attach { dir, ino: *ino, kind: *kind }),
            None => Vec::new(),
        },
        Finding::Cycle { ino, .. } => match (lost_and_found, version(ino)) {
            (Some(dir), Some(version)) => {
                let kind = forebay_types::FileKind::Directory;
                vec![
                    (7, dir.shard(), Repair::Attach { dir, ino: *ino, kind }),
                    (8, ino.shard(), Repair::Parent { ino: *ino, version, parent: dir }),
                ]
            }
            _ => Vec::new(),
        },
    }
}

pub(super) fn holder_of(hold: &FsckHold) -> ShardId {
    match &hold.what {
        Held::Name { dir: ino, .. } | Held::Directory { ino } | Held::Split { ino } => ino.shard(),
        Held::Move { dir, .. } => dir.shard(),
    }
}
