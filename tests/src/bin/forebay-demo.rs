//! `forebay-demo`: the program behind `tests/demo`.

use std::path::PathBuf;
use std::process::ExitCode;

use forebay_tests::demo::{self, Options};

const USAGE: &str =
    "usage: forebay-demo [--slurm VERSION] [--s3] [--json FILE] [--keep]\n       forebay-demo --rdma [--json FILE]";

fn main() -> ExitCode {
    let (options, rdma) = match parse(std::env::args().skip(1)) {
        Ok(parsed) => parsed,
        Err(problem) => {
            eprintln!("forebay-demo: {problem}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let outcome = if rdma { demo::rdma::run(options.json.as_deref()) } else { demo::run(&options) };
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

/// Returns the options, and whether `--rdma` was given.
fn parse(mut args: impl Iterator<Item = String>) -> Result<(Options, bool), String> {
    let (mut options, mut rdma) = (Options::default(), false);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--slurm" => options.slurm = Some(args.next().ok_or("--slurm needs a version, such as 24.11")?),
            "--rdma" => rdma = true,
            "--s3" => options.s3 = true,
            "--keep" => options.keep = true,
            "--json" => options.json = Some(PathBuf::from(args.next().ok_or("--json needs a file")?)),
            other => return Err(format!("unknown argument {other}")),
        }
    }
    if rdma && (options.slurm.is_some() || options.s3 || options.keep) {
        return Err("--rdma runs no Slurm and no cold tier: only --json can be given with it".to_owned());
    }
    Ok((options, rdma))
}
