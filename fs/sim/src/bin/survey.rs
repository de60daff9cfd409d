//! `survey [killed|snapshots] [FIRST [COUNT]]` runs COUNT seeds (100) starting at FIRST (1),
//! and reports every failure instead of stopping at the first.
//!
//! With `killed`, the only faults are killed daemons. `snapshots` adds snapshots.

use std::panic::catch_unwind;
use std::process::ExitCode;

use forebay_sim::{Outcome, run, run_killed, run_snapshots};

fn main() -> ExitCode {
    let mut args: Vec<String> = std::env::args().skip(1).collect();
    let world: fn(u64) -> Outcome = match args.first().map(String::as_str) {
        Some("killed") => run_killed,
        Some("snapshots") => |seed| run_snapshots(seed, None),

        _ => |seed| run(seed, None),
    };
    args.drain(..usize::from(args.first().is_some_and(|arg| arg.parse::<u64>().is_err())));
    let numbers: Option<Vec<u64>> = args.iter().map(|arg| arg.parse().ok()).collect();
    let (first, count) = match numbers.as_deref() {
        Some([]) => (1, 100),
        Some([first]) => (*first, 100),
        Some([first, count]) => (*first, *count),
        _ => {
            eprintln!("usage: survey [killed|snapshots] [FIRST [COUNT]]");
            return ExitCode::FAILURE;
        }
    };
    let (mut found, mut events, mut cached, mut operations) = (0, 0, 0, 0);
    let (mut longest_ms, mut longest_of) = (0, first);
    for seed in first..first.saturating_add(count) {
        match catch_unwind(|| world(seed)) {
            Ok(outcome) => {
                events += outcome.events;
                cached += outcome.cached;
                operations += outcome.operations;
                if outcome.longest_ms > longest_ms {
                    (longest_ms, longest_of) = (outcome.longest_ms, seed);
                }
                if let Some(violation) = outcome.violations.first() {
                    found += 1;
                    println!("seed {seed}: {} in all: {violation}\n    {}", outcome.violations.len(), outcome.profile);
                }
            }
            Err(_) => {
                found += 1;
                println!("seed {seed}: a core has panicked");
            }
        }
    }
    println!("{found} of {count} seeds, {operations} operations, {cached} cache hits, {events} events");
    println!("the longest operation took {longest_ms} ms, of seed {longest_of}");
    ExitCode::SUCCESS
}
