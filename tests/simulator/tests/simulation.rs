//! Runs the simulator on fixed seeds, and with `--long` on fresh ones.

use std::process::Command;

/// Returns the line of each seed.
fn simulate(arguments: &str) -> Vec<String> {
    let output = Command::new(env!("CARGO_BIN_EXE_forebay-simulator")).args(arguments.split(' ')).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    println!("{text}");
    text.lines().filter(|line| line.starts_with("seed ")).map(String::from).collect()
}

#[test]
fn a_seed_gives_the_same_trace_twice() {
    let lines = simulate("1 1");
    assert_eq!(lines[0], lines[1]);
}

#[test]
fn fixed_seeds() {
    assert_eq!(simulate("2 3 4 5").len(), 4);
}

#[test]
fn long_more_fixed_seeds() {
    assert_eq!(simulate("6 7 8 9 10 11").len(), 6);
}

#[test]
fn guards_store_the_work_of_killed_clients() {
    let lines = simulate("12 13 --faults killed-client,killed-host");
    assert!(lines.iter().any(|line| line.contains(" recoveries")), "{lines:?}");
}

#[test]
fn long_fresh_seeds() {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    let (first, seconds) = (variable("FOREBAY_SEED", "1"), variable("FOREBAY_SIM_SECONDS", "600"));
    assert!(!simulate(&format!("--from {first} --seconds {seconds}")).is_empty());
}
