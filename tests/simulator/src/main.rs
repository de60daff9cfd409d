//! Runs the shipped client, host, mover and network code through faults, on [`forebay_simulated_os`].
//!
//! A seed draws a [`plan`]: a cluster, its features and its kinds of fault. The nodes' [`programs`] and the
//! [`administrator`] then work while [`faults`] come and go. The [`model`] says what each read may return, and [`checks`]
//! examines the cluster once the faults have stopped. Each seed runs in a process of its own.
//!
//! One of the [`scripts`] can take the place of that plan and its programs.
//!
//! Every sleep here takes simulated time only.
#![forbid(unsafe_code)]

mod administrator;
mod changes;
mod checks;
mod chunks;
mod faults;
mod model;
mod plan;
mod programs;
mod scripts;
mod site;
mod survey;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use forebay_simulated_os::{self as os, Machine};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::administrator::Administrator;
use crate::faults::Fault;
use crate::plan::Plan;
use crate::site::Site;

/// The processor time after which a seed counts as hung.
const CPU_LIMIT_S: u32 = 900;
/// The simulated time that any work may take once the faults have stopped.
const PATIENCE: Duration = Duration::from_secs(400);

/// Simulates Forebay's clients and hosts under faults.
#[derive(Parser)]
struct Arguments {
    /// The seeds to run.
    #[arg(required_unless_present = "from")]
    seeds: Vec<u64>,
    /// Run this seed and those after it, for --seconds.
    #[arg(long, value_name = "SEED", requires = "seconds")]
    from: Option<u64>,
    /// Start no seed of --from after this much real time.
    #[arg(long, requires = "from", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Seeds that run at once [default: one per processor].
    #[arg(long)]
    jobs: Option<std::num::NonZeroUsize>,
    /// Strike with these kinds of fault, in place of those that each seed draws.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Run this script, such as those in tests/simulator/scripts. Each seed draws its choices.
    #[arg(long, value_name = "FILE", conflicts_with = "faults", value_parser = |path: &str| std::fs::canonicalize(path))]
    script: Option<PathBuf>,
    /// Also run the script's lines that plant a bug.
    #[arg(long, requires = "script")]
    with_bug: bool,
    /// Print what all processes log, such as info or info,forebay_simulator=debug.
    #[arg(long, value_name = "FILTER", default_value = "off", value_parser = log_filter)]
    log: String,
    /// Run the first seed in this process, in an empty directory.
    #[arg(long, hide = true)]
    inside: Option<PathBuf>,
    #[arg(long, hide = true, default_value_t = 0)]
    processor: usize,
}

/// A misspelt level would pass for the name of a module, and log nothing.
fn log_filter(text: &str) -> anyhow::Result<String> {
    for part in text.split(',') {
        part.split_once('=').map_or(part, |(_, level)| level).parse::<tracing::level_filters::LevelFilter>()?;
    }
    Ok(text.into())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Some(dir) = &arguments.inside else { return survey::run(&arguments) };
    std::env::set_current_dir(dir).expect("the directory exists");
    os::confine(arguments.processor, CPU_LIMIT_S);
    forebay_direct::keep_freed_memory();
    // Its set-up reads this machine's limits, which must not move the simulated clock.
    let _ = forebay_direct::BufferPool::global();
    let stamp: fn(&mut Writer<'_>) -> std::fmt::Result =
        |to| write!(to, "{:.4} {}", os::now().as_secs_f64(), site::name(Machine::current()));
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(&arguments.log));
    // A reader of the log may end before the seed does.
    log.log_internal_errors(false).with_timer(stamp).with_ansi(false).with_writer(std::io::stderr).init();
    std::panic::set_hook(Box::new(|panic| {
        println!("at {:.4} s, {panic}", os::now().as_secs_f64());
        os::exit(1)
    }));
    forebay_server::SIMULATED_STORE.get_or_init(|| os::disks::open_store);
    os::disks::ON_WRITE.get_or_init(|| chunks::check_write);
    let script = arguments.script.map(|path| std::fs::read_to_string(path).expect("the script is a text file"));
    os::start(arguments.seeds[0], site::MACHINES);
    Machine(0).spawn(move || {
        let runtime = site::runtime();
        match script {
            Some(script) => runtime.block_on(scripts::run(&script, arguments.with_bug)),
            None => runtime.block_on(simulate(arguments.faults)),
        }
        let (seconds, counts) = (os::now().as_secs(), model::model().counts());
        println!("{seconds} s, trace {:016x}, {counts}", os::network::trace());
        os::exit(0)
    });
    loop {
        std::thread::park();
    }
}

async fn simulate(faults: Vec<Fault>) {
    let plan = Plan::draw(faults);
    tracing::info!(?plan);
    os::set_preemption(plan.preempts_one_in);
    let site = finishes("the set-up", Site::start(plan)).await;
    let mut administrator = Administrator::new(&site);
    let faults = async {
        faults::run(&site).await;
        finishes("the programs", site.stop_nodes()).await;
    };
    tokio::join!(faults, administrator.work());
    checks::at_the_end(&site, administrator).await;
}

/// Fails unless the work ends in time.
async fn finishes<T>(what: &str, work: impl Future<Output = T>) -> T {
    tracing::info!("waiting for {what}");
    tokio::time::timeout(PATIENCE, Box::pin(work)).await.unwrap_or_else(|_| panic!("{what} did not finish"))
}

/// Repeats an attempt until it succeeds. Fails if that takes too long.
async fn eventually<T>(what: &str, attempt: impl AsyncFn() -> anyhow::Result<T>) -> T {
    let began = os::now();
    loop {
        match finishes(what, attempt()).await {
            Ok(done) => return done,
            Err(error) => {
                tracing::info!("{what}: {error:#}");
                assert!(os::now() < began + PATIENCE, "{what}: {error:#}");
            }
        }
        // Nothing announces that the cluster has recovered.
        tokio::time::sleep((os::now() - began) / 8 + Duration::from_millis(200)).await;
    }
}
