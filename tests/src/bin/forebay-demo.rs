//! `forebay-demo`: the program behind `tests/demo`.

use std::path::PathBuf;
use std::process::ExitCode;

use forebay_tests::demo::{self, Options};

const USAGE: &str = "\
usage: forebay-demo [--slurm VERSION] [--s3] [--secure] [--json FILE] [--keep]
       forebay-demo --burst [--slurm VERSION] [--s3] [--json FILE]
       forebay-demo --gateways
       forebay-demo --rdma [--json FILE]";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Demo {
    Training,
    Burst,
    Gateways,
    Rdma,
}

fn main() -> ExitCode {
    let (options, chosen) = match parse(std::env::args().skip(1)) {
        Ok(parsed) => parsed,
        Err(problem) => {
            eprintln!("forebay-demo: {problem}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let outcome = match chosen {
        Demo::Training => demo::run(&options),
        Demo::Burst => demo::burst::run(&options),
        Demo::Gateways => demo::gateways::run(),
        Demo::Rdma => demo::rdma::run(options.json.as_deref()),
    };
    match outcome {
        Ok(faults) if faults.is_empty() => ExitCode::SUCCESS,
        Ok(faults) => {
            faults.iter().for_each(|fault| eprintln!("forebay-demo: {fault}"));
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("forebay-demo: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the options, and the demo that they choose.
fn parse(mut args: impl Iterator<Item = String>) -> Result<(Options, Demo), String> {
    let (mut options, mut rdma, mut burst, mut gateways) = (Options::default(), false, false, false);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--slurm" => options.slurm = Some(args.next().ok_or("--slurm needs a version, such as 24.11")?),
            "--rdma" => rdma = true,
            "--burst" => burst = true,
            "--gateways" => gateways = true,
            "--s3" => options.s3 = true,
            "--secure" => options.secure = true,
            "--keep" => options.keep = true,
            "--json" => options.json = Some(PathBuf::from(args.next().ok_or("--json needs a file")?)),
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let has_others = options.slurm.is_some() || options.s3 || options.secure || options.keep || options.json.is_some();
    if gateways && (rdma || burst || has_others) {
        return Err("--gateways is a demo of its own: give no other option with it".to_owned());
    }
    if rdma && (burst || options.slurm.is_some() || options.s3 || options.secure || options.keep) {
        return Err("--rdma runs no Slurm and no cold tier: only --json can be given with it".to_owned());
    }
    if burst && options.secure {
        return Err("--secure is a variant of the training job: leave out --burst".to_owned());
    }
    if burst && options.keep {
        return Err("--burst destroys its clusters: leave out --keep".to_owned());
    }
    let chosen = match (rdma, burst) {
        (true, _) => Demo::Rdma,
        (_, true) => Demo::Burst,
        _ if gateways => Demo::Gateways,
        _ => Demo::Training,
    };
    Ok((options, chosen))
}
