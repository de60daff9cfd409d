//! `forebay-pjdfstest`: the program behind `tests/pjdfstest`, and the wrapper through which its scripts make system
//! calls.

use std::path::Path;
use std::process::ExitCode;

use forebay_tests::pjdfstest::{self, turns};

const USAGE: &str = "usage: forebay-pjdfstest CHECKOUT [--only WORD]";

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    if args.next().is_some_and(|name| Path::new(&name).file_name() == Some(turns::PROGRAM.as_ref())) {
        return end(turns::take(args).map(|()| true));
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let (checkout, only) = match words.as_slice() {
        [checkout] if !checkout.starts_with('-') => (checkout, ""),
        [checkout, "--only", only] => (checkout, *only),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    end(pjdfstest::run(Path::new(checkout), only))
}

fn end(result: anyhow::Result<bool>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{}: {error:#}", turns::OURS);
            ExitCode::FAILURE
        }
    }
}
