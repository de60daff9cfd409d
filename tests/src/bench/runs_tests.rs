use super::*;
use crate::bench::report::{Measured, Report};
use crate::bench::{Failures, Options, repeat};
use crate::error::LabError;

/// Three runs. The baseline has failed in the second.
fn summaries() -> Vec<Summary> {
    let run = |(ours, theirs): (f64, Option<f64>)| {
        let mut report = Report::default();
        report.add("forebay", vec![Measured::rate("creation", "ops/s", ours)]);
        report.add("mfs", Vec::from_iter(theirs.map(|rate| Measured::rate("creation", "ops/s", rate))));
        report.figures()
    };
    summarise([(900.0, Some(300.0)), (100.0, None), (200.0, Some(100.0))].into_iter().flat_map(run))
}

#[test]
fn a_ratio_is_the_median_of_the_ratios_within_the_runs() {
    let table = table(&summaries());
    let lines: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        lines,
        [
            ["metric", "label", "median", "lowest", "highest", "runs", "unit"],
            ["creation", "forebay", "200.0", "100.0", "900.0", "3", "ops/s"],
            ["creation", "mfs", "200.0", "100.0", "300.0", "2", "ops/s"],
            ["creation", "ratio_best_peer", "2.500", "2.000", "3.000", "2", "x"],
        ]
    );
}

#[test]
fn rounds_give_each_metric_its_own_median_and_range() {
    let both = |suffix: &str, rate, time| {
        [Measured::rate(format!("write{suffix}"), "MiB/s", rate), Measured::cost(format!("cpu{suffix}"), "s", time)]
    };
    let found = of_rounds([(30.0, 2.0), (10.0, 9.0), (25.0, 1.0)].map(|(rate, time)| both("", rate, time).to_vec()));
    let expected = [both("", 25.0, 2.0), both("_lowest", 10.0, 1.0), both("_highest", 30.0, 9.0)];
    assert_eq!(found, [0, 1].map(|metric| expected.clone().map(|pair| pair[metric].clone())).concat());
}

#[test]
fn a_line_of_json_has_the_keys_of_one_run_and_all_values() {
    assert_eq!(
        serde_json::to_string(&summaries()[0]).expect("plain data"),
        r#"{"metric":"creation","unit":"ops/s","label":"forebay","value":200.0,"runs":[900.0,100.0,200.0]}"#
    );
}

#[test]
fn a_failed_run_fails_the_benchmark_and_the_other_runs_are_saved() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("figures.jsonl");
    let words = ["--runs", "3", "--json", file.to_str().expect("UTF-8")];
    let options = Options::parse(words.into_iter().map(str::to_owned)).expect("valid options");
    let mut rates = [Some(1.0), None, Some(3.0)].into_iter();
    let outcome = repeat(&options, Failures::default(), |failures| {
        let mut report = Report::default();
        match rates.next().expect("three runs") {
            Some(rate) => report.add("forebay", vec![Measured::rate("creation", "ops/s", rate)]),
            None => failures.add("forebay", &LabError::Bench("the mount has ended\nits log".to_owned())),
        }
        report
    });
    let error = outcome.expect_err("the second run failed").to_string();
    assert_eq!(error, "not everything was measured:\nforebay: the mount has ended");
    assert_eq!(
        std::fs::read_to_string(file).expect("the figures").trim_end(),
        r#"{"metric":"creation","unit":"ops/s","label":"forebay","value":2.0,"runs":[1.0,3.0]}"#
    );
}
