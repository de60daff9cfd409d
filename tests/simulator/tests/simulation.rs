//! Runs the simulator on fixed seeds, and with `--long` on fresh ones.

use std::process::{Command, Output};
use std::sync::Mutex;

/// Tests run in their package's directory.
fn run(arguments: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_forebay-simulator")).args(arguments.split(' ')).output().unwrap()
}

/// Returns the line of each seed.
fn simulate(arguments: &str) -> Vec<String> {
    let output = run(arguments);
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

fn fresh_seeds(default_seconds: &str) -> String {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.into());
    format!("--from {} --seconds {}", variable("FOREBAY_SEED", "1"), variable("FOREBAY_SIM_SECONDS", default_seconds))
}

#[test]
fn long_fresh_seeds() {
    assert!(!simulate(&fresh_seeds("600")).is_empty());
}

#[test]
fn fixed_seeds_of_the_random_script() {
    assert_eq!(simulate("1 2 --script scripts/random.txt").len(), 2);
}

#[test]
fn fixed_seeds_of_the_script_of_links() {
    assert_eq!(simulate("1 2 --script scripts/links.txt").len(), 2);
}

#[test]
fn fixed_seeds_of_the_script_of_rewrites() {
    assert_eq!(simulate("1 2 --script scripts/rewrites.txt").len(), 2);
}

#[test]
fn a_fixed_seed_of_the_script_of_placement() {
    assert_eq!(simulate("1 --script scripts/placement.txt").len(), 1);
}

#[test]
fn long_fresh_seeds_of_the_script_of_placement() {
    assert!(!simulate(&format!("{} --script scripts/placement.txt", fresh_seeds("60"))).is_empty());
}

#[test]
fn fixed_seeds_of_the_script_of_moves() {
    assert_eq!(simulate("1 2 --script scripts/moves.txt").len(), 2);
}

#[test]
fn long_fresh_seeds_of_the_scripts_of_links_and_moves() {
    for name in ["links", "moves"] {
        assert!(!simulate(&format!("{} --script scripts/{name}.txt", fresh_seeds("60"))).is_empty());
    }
}

#[test]
fn operations_go_on_soon_after_a_host_is_killed() {
    assert_eq!(simulate("1 2 --script scripts/failover.txt").len(), 2);
}

#[test]
fn fixed_seeds_of_the_script_for_lock_leases() {
    assert_eq!(simulate("1 2 --script scripts/lock-leases.txt").len(), 2);
}

#[test]
fn long_fresh_seeds_of_the_script_for_lock_leases() {
    assert!(!simulate(&format!("{} --script scripts/lock-leases.txt", fresh_seeds("60"))).is_empty());
}

#[test]
fn long_fresh_seeds_of_the_random_script() {
    assert!(!simulate(&format!("{} --script scripts/random.txt", fresh_seeds("240"))).is_empty());
}

/// Calls `check` with the path of each script in a directory, on all processors.
fn for_each_script(dir: &str, check: impl Fn(&str) + Sync) {
    let paths = Vec::from_iter(std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()));
    assert!(!paths.is_empty());
    let paths = Mutex::new(paths);
    let next = || paths.lock().unwrap().pop();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| std::iter::from_fn(next).for_each(|path| check(path.to_str().unwrap())));
        }
    });
}

#[test]
fn each_planted_bug_is_caught() {
    for_each_script("scripts/bugs", |path| {
        let script = std::fs::read_to_string(path).unwrap();
        let message = script.lines().find_map(|line| line.strip_prefix("# Caught by: ")).unwrap();
        let text = String::from_utf8(run(&format!("1 --with-bug --script {path}")).stdout).unwrap();
        assert!(text.contains(message), "{path} should fail with '{message}': {text}");
    });
}

#[test]
fn the_scripts_pass_without_their_bugs() {
    for_each_script("scripts/bugs", |path| drop(simulate(&format!("1 --script {path}"))));
}

#[test]
fn long_the_scripts_pass_with_more_seeds() {
    for_each_script("scripts/bugs", |path| drop(simulate(&format!("2 3 4 5 --jobs 1 --script {path}"))));
}
