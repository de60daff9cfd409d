//! `forebay-bench`: the program behind `tests/bench`.

use std::process::ExitCode;

use forebay_tests::bench::staging::delay;
use forebay_tests::bench::{self, Options, workload};

const USAGE: &str = "usage: forebay-bench [--peers PEER,...] [--one-host] [--trusted-network] [--json FILE] \
     [--only GROUP,...] [--runs N] [--files N] [--entries N] [--objects N]\n       \
     forebay-bench --against BUILD [--pairs N] [--json FILE]";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == workload::FLAG) {
        return run_workload(&arguments[1..]);
    }
    if arguments.first().is_some_and(|first| first == delay::FLAG) {
        let stopped = delay::run(&arguments[1..]).inspect_err(|error| eprintln!("forebay-bench: {error}"));
        return if stopped.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let options = match Options::parse(arguments.into_iter()) {
        Ok(options) => options,
        Err(problem) => {
            eprintln!("forebay-bench: {problem}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match bench::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("forebay-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run_workload(arguments: &[String]) -> ExitCode {
    match workload::run(arguments) {
        Ok(outcome) => {
            println!("{}", serde_json::json!(outcome));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("forebay-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
