//! Injects bugs, and checks that the right invariant fails within a few seeds.

use std::panic::{AssertUnwindSafe, catch_unwind};

use forebay_sim::{InjectedBug, Outcome, Rule, run, run_shared_file, run_snapshots};

/// Maximum number of seeds to try.
const SEEDS: u64 = 60;

/// Asserts that within a few seeds one of `rules` is violated or, if `panics`, a core panics.
fn noticed(bug: InjectedBug, rules: &[Rule], panics: bool) {
    noticed_within(SEEDS, bug, rules, panics);
}

fn noticed_within(seeds: u64, bug: InjectedBug, rules: &[Rule], panics: bool) {
    noticed_by(run, seeds, bug, rules, panics);
}

fn noticed_by(
    run: fn(u64, Option<InjectedBug>) -> Outcome,
    seeds: u64,
    bug: InjectedBug,
    rules: &[Rule],
    panics: bool,
) {
    let mut others = Vec::new();
    for seed in 0..seeds {
        match catch_unwind(AssertUnwindSafe(|| run(seed, Some(bug)))) {
            Ok(outcome) => {
                if let Some(violation) = outcome.violations.iter().find(|v| rules.contains(&v.rule)) {
                    println!("{bug:?}: seed {seed}: {violation}");
                    return;
                }
                others.extend(outcome.violations.into_iter().map(|violation| (seed, violation.to_string())));
            }
            Err(_) if panics => return println!("{bug:?}: seed {seed}: a core has panicked"),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
    panic!("{bug:?} was not noticed in {seeds} seeds; seen: {others:#?}");
}

#[test]
fn disks_that_lie_are_noticed() {
    noticed(InjectedBug::LyingDisks, &[Rule::ReplicasAgree, Rule::Linearizable, Rule::ExactlyOnce], true);
}

#[test]
fn answers_before_leases_are_given_back_are_noticed() {
    noticed(InjectedBug::AnswersWithoutBarrier, &[Rule::Linearizable], false);
}

#[test]
fn leases_kept_are_noticed() {
    noticed(InjectedBug::KeptCache, &[Rule::Linearizable, Rule::LeasesExclusive], false);
}

#[test]
fn moments_that_do_not_end_are_noticed() {
    noticed(InjectedBug::EndlessMoments, &[Rule::Linearizable], false);
}

#[test]
fn release_before_write_back_is_noticed() {
    noticed(InjectedBug::LateWriteBack, &[Rule::WritesSeen], false);
}

#[test]
fn writes_outside_a_range_lease_are_noticed() {
    noticed_by(run_shared_file, SEEDS, InjectedBug::WritesBeyondRanges, &[Rule::WritesOrdered], false);
}

#[test]
fn snapshots_without_a_flush_are_noticed() {
    noticed_by(run_snapshots, SEEDS, InjectedBug::UnflushedSnapshots, &[Rule::SnapshotRight], false);
}

#[test]
fn snapshots_without_a_common_pause_are_noticed() {
    noticed_by(run_snapshots, SEEDS, InjectedBug::StaggeredCuts, &[Rule::SnapshotRight], false);
}

#[test]
fn clocks_beyond_what_is_promised_are_noticed() {
    noticed(InjectedBug::SlowClocks, &[Rule::Linearizable, Rule::LeasesExclusive], false);
}

#[test]
fn operations_that_happen_twice_are_noticed() {
    noticed(InjectedBug::FreshNumbers, &[Rule::ExactlyOnce], false);
}

#[test]
fn exclusive_leases_beside_others_are_noticed() {
    noticed(InjectedBug::SharedExclusives, &[Rule::LeasesExclusive], false);
}

#[test]
fn transactions_left_behind_are_noticed() {
    noticed(InjectedBug::ForgottenOutbox, &[Rule::ComesToRest], false);
}

#[test]
fn open_files_that_vanish_are_noticed() {
    noticed(InjectedBug::ForgottenOpens, &[Rule::OpenFilesStay], false);
}

#[test]
fn orphans_are_noticed() {
    noticed(InjectedBug::KeptOrphans, &[Rule::ComesToRest], false);
}

#[test]
fn files_that_rest_for_ever_are_noticed() {
    noticed(InjectedBug::UntoldCloses, &[Rule::ComesToRest], false);
}

#[test]
fn a_row_that_one_replica_has_lost_is_noticed() {
    noticed(InjectedBug::LostRow, &[Rule::FsckClean, Rule::ReplicasAgree], false);
}

/// This needs a leader that slept through its successor's election, and a client that slept through the successor's
/// wait for it. The client must call within the 0.25 s before the old leader expires leases or notices that it has no
/// followers. `Fault::Maroon` arranges that; without it 60 seeds do not find the bug.
#[test]
fn reads_of_a_leader_that_is_none_are_noticed() {
    noticed(InjectedBug::UnconfirmedReads, &[Rule::Linearizable], false);
}

#[test]
fn log_without_a_delegation_is_detected() {
    let rules = [Rule::LogAgrees, Rule::Linearizable, Rule::Namespace, Rule::SyncedStays];
    // This is rare: a listing makes the holder send its log first, so few logs arrive after their delegation is lost.
    // The search starts at the seed that is known to find it.
    let run = |seed, bug| run(seed + 313, bug);
    noticed_by(run, 4 * SEEDS, InjectedBug::LogsFromAnybody, &rules, true);
}

#[test]
fn release_before_log_is_sent_is_noticed() {
    noticed(InjectedBug::EarlyHandBack, &[Rule::Linearizable, Rule::LogAgrees, Rule::SyncedStays], true);
}

#[test]
fn early_routing_to_partitions_is_noticed() {
    noticed(InjectedBug::EarlyMoves, &[Rule::Linearizable, Rule::Namespace, Rule::TreeWhole], true);
}

#[test]
fn listings_that_are_not_true_any_more_are_noticed() {
    noticed(InjectedBug::OldListings, &[Rule::Linearizable, Rule::Namespace], false);
}

#[test]
fn forgotten_lock_losses_are_noticed() {
    noticed(InjectedBug::ForgottenDisplacements, &[Rule::LocksExclusive], false);
}

#[test]
fn locks_granted_before_reclaim_are_noticed() {
    noticed(InjectedBug::EarlyLocks, &[Rule::LocksExclusive], false);
}
