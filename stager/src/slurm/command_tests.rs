use super::*;
use crate::core::SlurmState;

#[test]
fn error_messages_are_classified() {
    let kind = |text: &str| failure("7", "scontrol release 7", text.to_owned());
    assert!(matches!(kind("Invalid job id specified for job 99"), SlurmError::NotThere { .. }));
    assert!(matches!(kind("Job has already finished for job 2"), SlurmError::NotThere { .. }));
    assert!(matches!(kind("Unable to contact slurm controller (connect failure)"), SlurmError::Down { .. }));
    assert!(matches!(kind("Unexpected message received for job 7"), SlurmError::Down { .. }));
    for lost in ["Transport endpoint is not connected", "Broken pipe", "No route to host", "Network is unreachable"] {
        assert!(matches!(kind(&format!("slurm_load_jobs error: {lost}")), SlurmError::Down { .. }), "{lost}");
    }
    assert!(matches!(kind("Access/permission denied"), SlurmError::Refused { .. }));
}

#[tokio::test]
async fn missing_program_error_names_path_and_setting() {
    let slurm = SlurmCommands::new("/nowhere/squeue".into(), "/nowhere/scontrol".into(), "/nowhere/conf".into());
    let error = slurm.jobs().await.unwrap_err();
    assert!(error.to_string().contains("/nowhere/squeue") && error.to_string().contains("[slurm]"), "{error}");
}

#[tokio::test]
async fn output_over_the_limit_is_refused() {
    let slurm = SlurmCommands::new("/bin/echo".into(), "/bin/echo".into(), "/nowhere/conf".into());
    let error = slurm.run(Path::new("/bin/echo"), &["0123456789"], 5).await.map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("more than 5 bytes"), "{error}");
}

/// Installs these shell scripts as Slurm's commands; they run in `dir`. A child process writes them, because a file
/// that this process has open for writing while another test forks cannot be executed (`ETXTBSY`).
fn scripted(dir: &Path, scripts: &[(&str, &str)]) -> SlurmCommands {
    for (name, body) in scripts {
        let write = "printf '#!/bin/sh\\ncd %s\\n%s\\n' \"$PWD\" \"$2\" >\"$1\" && chmod +x \"$1\"";
        let mut shell = std::process::Command::new("/bin/sh");
        assert!(shell.args(["-c", write, "sh", name, body]).current_dir(dir).status().unwrap().success());
    }
    SlurmCommands::new(dir.join("squeue"), dir.join("scontrol"), dir.join("slurm.conf"))
}

const HELD_BY_ADMIN: &str = r#"echo '{"jobs":[{"job_id":7,"submit_time":1,"user_id":1,"group_id":1,
    "job_state":"PENDING","priority":0,"state_reason":"JobHeldAdmin"}]}'"#;

#[tokio::test]
async fn json_is_the_fallback_unless_the_controller_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let jobs = async |without_json: &str| {
        let squeue = format!("[ $1 = --json ] || {{ {without_json}; }}\n{HELD_BY_ADMIN}");
        scripted(dir.path(), &[("squeue", &squeue)]).jobs().await.map(|listing| listing.jobs.len())
    };
    for without_json in ["echo Invalid job format specification >&2; exit 1", "echo other text; exit 0", "exit 0"] {
        assert_eq!(jobs(without_json).await, Ok(1), "{without_json}");
    }
    let down = jobs("echo Unable to contact slurm controller >&2; exit 1").await;
    assert!(matches!(down, Err(SlurmError::Down { .. })), "{down:?}");
}

#[tokio::test]
async fn silent_failure_names_its_exit_status_or_signal() {
    let dir = tempfile::tempdir().unwrap();
    let slurm = scripted(dir.path(), &[("squeue", "exit 3"), ("scontrol", "kill -KILL $$")]);
    let silent = slurm.jobs().await.unwrap_err().to_string();
    assert!(silent.contains("exit status: 3"), "{silent}");
    let killed = slurm.control("7", &["release", "7"]).await;
    assert!(matches!(&killed, Err(SlurmError::Down { reason }) if reason.contains("signal: 9")), "{killed:?}");
}

#[tokio::test]
async fn fresh_admin_hold_is_neither_lifted_nor_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let slurm = scripted(dir.path(), &[("squeue", HELD_BY_ADMIN), ("scontrol", "echo \"$@\" >>called")]);
    let (held, other) = (JobRef("7".into()), JobRef("8".into()));
    assert_eq!(slurm.release(&held).await, Err(SlurmError::AdminHold { job: "7".into() }));
    slurm.hold(&held).await.unwrap();
    slurm.hold(&other).await.unwrap();
    slurm.release(&other).await.unwrap();
    assert_eq!(std::fs::read_to_string(dir.path().join("called")).unwrap(), "uhold 8\nrelease 8\n");
}

#[tokio::test]
async fn endings_prefer_hook_then_last_entry_then_sacct() {
    let dir = tempfile::tempdir().unwrap();
    let sacct = "case \"$*\" in *--jobs=3,4) echo '3|0|0|CANCELLED by 0|n1';; esac";
    let slurm = scripted(dir.path(), &[("sacct", sacct)]).recording_beside(&dir.path().join("journal")).unwrap();
    let file = dir.path().join("journal-endings/1");
    slurm.watch(1, true);
    assert!(file.exists());
    std::fs::write(&file, "1|0|0|COMPLETED|n1\n").unwrap();
    // A restarted stager repeats this call.
    slurm.watch(1, true);
    let mut missing = [1, 2, 3, 4].map(|job| SlurmJob { job, ..SlurmJob::default() });
    missing[1].ends_as = Some(SlurmState::Timeout);
    let states: Vec<_> = slurm.endings(&missing).await.iter().map(|entry| (entry.job, entry.state)).collect();
    assert_eq!(states, [(1, SlurmState::Completed), (2, SlurmState::Timeout), (3, SlurmState::Cancelled)]);
    slurm.watch(1, false);
    assert!(!file.exists());
}

#[tokio::test]
async fn a_needed_mail_counts_only_if_its_program_reads_it_and_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let scripts = [
        ("scontrol", "echo 'MailProg = /bin/true'"),
        ("picky", "cat >/dev/null; exit 1"),
        ("late", "exec 3<&0; { sleep 0.3; cat <&3 >text; } &"),
    ];
    let notice = |user: &str, is_needed| Notice {
        channel: crate::core::Channel::Mail,
        job: JobRef(String::new()),
        id: 0,
        array: None,
        name: "demo".into(),
        user: user.into(),
        topic: String::new(),
        is_needed,
        summary: "news".into(),
        body: "text".into(),
    };
    let slurm = scripted(dir.path(), &scripts);
    slurm.notify(&notice("alice", false)).await.unwrap();
    assert_eq!(slurm.mail_error(), None);
    for _ in 0..2 {
        slurm.notify(&notice("alice", true)).await.unwrap_err();
        assert!(slurm.mail_error().unwrap().contains("does not read"));
    }
    let slurm = slurm.mailing_with(dir.path().join("picky").to_str().unwrap());
    slurm.notify(&notice("alice", false)).await.unwrap_err();
    assert!(slurm.mail_error().unwrap().contains("exit status: 1"));
    let slurm = slurm.mailing_with(dir.path().join("late").to_str().unwrap());
    slurm.notify(&notice("alice", true)).await.unwrap();
    assert_eq!(slurm.mail_error(), None);
    slurm.notify(&notice("4711", true)).await.unwrap_err();
    slurm.notify(&notice("alice", true)).await.unwrap();
    assert!(slurm.mail_error().unwrap().contains("4711"));
}
