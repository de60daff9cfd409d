//! Runs each seed in a process of its own, and reports on all of them.

use std::fs::File;
use std::io::Write;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use clap::ValueEnum;

use crate::Arguments;

const TMPFS: &str = "/dev/shm";
const PREFIX: &str = "forebay-seed-";
const PROBE_MIB: usize = 16;

/// Removes the directories of runs that were killed. A run locks its own before it puts anything there.
fn remove_leftovers() {
    let entries = std::fs::read_dir(TMPFS).into_iter().flatten().flatten();
    for dir in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)).map(|entry| entry.path())
    {
        if dir.join("cluster.key").exists() && File::open(&dir).is_ok_and(|file| file.try_lock().is_ok()) {
            // Another run may be doing the same.
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

/// Fails if the cold tier's file system is full or read-only, which a seed would take for a fault that never ends.
fn check_tmpfs() -> Result<(), String> {
    let written = tempfile::tempfile_in(TMPFS).and_then(|mut probe| probe.write_all(&vec![0; PROBE_MIB << 20]));
    written
        .map_err(|error| format!("cannot write {PROBE_MIB} MiB to {TMPFS}: {error}; make room, or mount a tmpfs there"))
}

/// Returns the simulated seconds, or `None` if the seed has failed.
fn run_seed(seed: u64, processor: usize, Arguments { log, faults, script, with_bug, .. }: &Arguments) -> Option<u64> {
    let faults = faults.iter().filter_map(ValueEnum::to_possible_value);
    let mut options = Vec::from_iter(faults.map(|kind| format!("--faults={}", kind.get_name())));
    options.extend(script.iter().map(|path| format!("--script={}", path.display())));
    options.extend(with_bug.then(|| "--with-bug".into()));
    let program = std::env::current_exe().expect("/proc is mounted");
    // tmpfs lists a directory in the same order every time.
    let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(TMPFS).expect("it is writable");
    let _in_use = File::open(&dir).and_then(|file| file.lock().map(|()| file)).expect("it has just been made");
    let mut command = Command::new(&program);
    command.args([&seed.to_string(), "--processor", &processor.to_string(), "--log", log, "--inside"]).arg(dir.path());
    command.args(&options);
    let output = command.env_clear().env("FOREBAY_SITE", "none").stderr(Stdio::inherit()).output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let seconds = text.split(' ').next().and_then(|word| word.parse().ok()).filter(|_| output.status.success());
    match seconds {
        Some(_) => print!("seed {seed}: {text}"),
        None => {
            let cause = check_tmpfs().err().map_or(String::new(), |cause| format!("\n  probable cause: {cause}"));
            println!("seed {seed} FAILED ({}) {}{cause}", output.status, text.trim_end());
            println!("  repeat it: {} {seed} --log info {}", program.display(), options.join(" "));
        }
    }
    seconds
}

pub fn run(arguments: &Arguments) -> ExitCode {
    remove_leftovers();
    if let Err(error) = check_tmpfs() {
        eprintln!("error: {error}");
        return ExitCode::from(2);
    }
    let began = Instant::now();
    let seeds = arguments.from.into_iter().flat_map(|first| first..=u64::MAX);
    let seeds = seeds.take_while(|_| arguments.seconds.is_none_or(|most| began.elapsed().as_secs() < most));
    let seeds = Mutex::new(arguments.seeds.iter().copied().chain(seeds));
    let next = || seeds.lock().expect("no job panics").next();
    let job = |n| {
        Vec::from_iter(
            std::iter::from_fn(next).map(|seed| run_seed(seed, std::process::id() as usize % 1024 + n, arguments)),
        )
    };
    let jobs = arguments.jobs.or(std::thread::available_parallelism().ok()).map_or(1, usize::from);
    let results: Vec<Option<u64>> = std::thread::scope(|scope| {
        let jobs: Vec<_> = (0..jobs).map(|n| scope.spawn(move || job(n))).collect();
        jobs.into_iter().flat_map(|job| job.join().expect("no job panics")).collect()
    });
    let (passed, hours) = (results.iter().flatten().count(), results.iter().flatten().sum::<u64>() as f64 / 3600.0);
    println!(
        "{passed} of {} seeds passed, with {hours:.1} simulated hours in {} s",
        results.len(),
        began.elapsed().as_secs()
    );
    ExitCode::from(u8::from(passed < results.len()))
}
