use super::*;

fn results(scripts: &[(&str, &str)]) -> Results {
    let mut results = Results::default();
    scripts.iter().for_each(|(script, said)| results.add(script, said));
    results
}

#[test]
fn expected_failures_pass_and_unreached_checks_fail() {
    let said = "1..4\nok 1\nnot ok 2 - tried 'mkdir x 0755', expected 0, got EPERM\nnot ok 3 # TODO as everywhere\n";
    let results = results(&[("mkdir/00.t", said), ("mkdir/01.t", "")]);
    assert_eq!((results.passed(), results.count().as_str()), (2, "2 of 5 pass"));
}

#[test]
fn checks_that_pass_only_elsewhere_are_listed() {
    let disk = results(&[("a.t", "1..3\nok 1\nok 2\nnot ok 3 - no"), ("b.t", "1..1\nok 1")]);
    let mount = results(&[("a.t", "1..3\nok 1\nnot ok 2 - got EIO\nok 3")]);
    assert_eq!(mount.lacks(&disk), ["a.t 2 - got EIO", "b.t 1 is not there"]);
    assert!(disk.lacks(&disk).is_empty());
}
