use super::*;
use crate::core::SlurmState::{self, Cancelled, Completed, Pending, Running};

fn job(state: SlurmState, restart: u32) -> SlurmJob {
    let nodes = if matches!(state, Pending | Cancelled) { "" } else { "n1" };
    SlurmJob { job: 7, state, restart, nodes: nodes.into(), ..SlurmJob::default() }
}

fn due(ledger: &Ledger, now: Millis) -> Vec<u32> {
    ledger.due(now).map(|(_, tries)| tries).collect()
}

#[test]
fn rules_are_applied_once_after_the_last_attempt() {
    let mut ledger = Ledger::default();
    for seen in [job(Pending, 0), job(Running, 0), job(Pending, 1), job(Pending, 1), job(Running, 1)] {
        ledger.observe(vec![seen], &[]);
        assert!(due(&ledger, 0).is_empty());
    }
    ledger.observe(vec![job(Completed, 1)], &[]);
    assert_eq!(due(&ledger, 0), [0]);
    ledger.finish(0, &job(Completed, 1), Vec::new());
    ledger.observe(vec![job(Completed, 1)], &[]);
    assert!(due(&ledger, 0).is_empty());
    ledger.observe(Vec::new(), &[]);
    assert_eq!(ledger, Ledger::default());
}

#[test]
fn a_job_that_never_had_nodes_is_ignored() {
    let mut ledger = Ledger::default();
    ledger.observe(vec![job(Pending, 0)], &[]);
    ledger.observe(vec![job(Cancelled, 0)], &[]);
    assert_eq!(ledger, Ledger::default());
}

#[test]
fn a_job_that_slurm_forgot_during_a_restart_is_due_and_failures_back_off() {
    let mut ledger = Ledger::default();
    ledger.observe(vec![job(Running, 0)], &[]);
    let mut ledger: Ledger = serde_json::from_str(&serde_json::to_string(&ledger).unwrap()).unwrap();
    ledger.observe(Vec::new(), &[7]);
    assert!(due(&ledger, 0).is_empty(), "an unreadable entry is no ending");
    ledger.observe(Vec::new(), &[]);
    assert_eq!(due(&ledger, 0), [0]);
    ledger.finish(0, &job(Running, 0), vec!["the tier is down".into()]);
    assert_eq!((due(&ledger, 4_999), due(&ledger, 5_000)), (vec![], vec![1]));
}
