use super::*;

fn ending(lines: &str) -> Option<(SlurmState, String)> {
    let seen = SlurmJob { job: 7, submit_s: 100, uid: 2001, ..SlurmJob::default() };
    final_entry(lines, &seen).map(|entry| (entry.state, entry.nodes))
}

#[test]
fn the_ending_is_that_of_the_same_job() {
    assert_eq!(ending("7|100|2001|TIMEOUT|n[1-2]\n"), Some((SlurmState::Timeout, "n[1-2]".into())));
    assert_eq!(ending("7|100|2001|CANCELLED by 2001|None assigned\n"), Some((SlurmState::Cancelled, String::new())));
    let others = "8|100|2001|COMPLETED|n1\n7|100|2002|COMPLETED|n1\n7|99|2001|COMPLETED|n1\n7|101|2001|COMPLETED|n1\n";
    assert_eq!(ending(others), None);
    assert_eq!(ending("7|100|2001|COMPLETED|"), None, "a torn line");
    assert_eq!(ending("7|100|2001|RUNNING|n1\n"), None);
}

#[test]
fn a_requeue_is_followed_and_a_reused_id_is_not() {
    let requeued = "7|100|2001|NODE_FAIL|n1\n7|150|2001|REQUEUED|n2\n7|200|2001|CANCELLED|\n";
    assert_eq!(ending(requeued), Some((SlurmState::Cancelled, "n2".into())));
    assert_eq!(ending("7|100|2001|REQUEUED|n1\n"), None);
    assert_eq!(ending("7|100|2001|FAILED|n1\n7|900|2001|COMPLETED|n2\n"), Some((SlurmState::Failed, "n1".into())));
}

#[test]
fn the_configuration_says_whether_endings_are_recorded() {
    let parse = |more: &str| Recording::parse(&format!("SlurmUser      = slurm(64030)\n{more}")).unwrap();
    assert_eq!(parse("JobCompType = (null)\n"), Recording { slurm_uid: 64030, configured: false });
    assert!(parse("JobCompLoc = /usr/libexec/forebay/epilog\nJobCompType = jobcomp/script\n").configured);
    assert!(!parse("JobCompLoc = /etc/slurm/mail.sh\nJobCompType = jobcomp/script\n").configured);
    assert!(parse("AccountingStorageType = accounting_storage/slurmdbd\n").configured);
    assert_eq!(Recording::parse(""), None);
}

#[test]
fn the_hook_and_the_stager_agree_on_the_default_journal() {
    let journal = forebay_site_config::Store::default().journal;
    assert_eq!(journal, PathBuf::from(forebay_control::stager::DEFAULT_JOURNAL));
}
