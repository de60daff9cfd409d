use super::*;

#[test]
fn unreachable_stager_exits_8_and_names_the_socket() {
    let error = StagerClient::new("/nowhere/stagerd.sock").status(None).unwrap_err();
    assert_eq!(error.exit_code(), 8);
    assert!(error.to_string().contains("/nowhere/stagerd.sock"), "{error}");
}

#[test]
fn problems_decide_the_exit_code_of_a_check() {
    let report = |code: &str, class| CheckReport {
        problems: vec![Problem { code: code.into(), class, text: "t".into(), remedy: "r".into(), line: 3, column: 7 }],
        ..CheckReport::default()
    };
    let code = |code: &str, class| print(&StagerReply::Checked(report(code, class)), None).exit_code;
    assert_eq!(code("E-DIR-KEY", FaultClass::User), 2);
    assert_eq!(code("E-IN-404", FaultClass::User), 3);
    assert_eq!(code("E-OUT-QUOTA", FaultClass::User), 4);
    assert_eq!(code("E-INFRA-STORE", FaultClass::Infra), 8);
    let shown = print(&StagerReply::Checked(report("E-IN-404", FaultClass::User)), None).text;
    assert_eq!(shown, "line 3, column 7: t; r (E-IN-404)\n");
}

#[test]
fn job_ids_are_written_as_in_slurm() {
    assert_eq!("12_3".parse(), Ok(JobId { job: 12, task: Some(3) }));
    assert_eq!("12".parse::<JobId>().unwrap().to_string(), "12");
    assert!(["", "12_", "_3", "12_[1-3]", "1_2_3"].iter().all(|text| text.parse::<JobId>().is_err()));
}

#[test]
fn wait_succeeds_for_a_cancelled_job_that_has_delivered() {
    let job = |committed: bool| -> JobStatus {
        let output = serde_json::json!({ "path": "work:", "uri": "s3://b/r/", "files": 1, "bytes": 1, "done_files": 1,
            "done_bytes": 1, "committed": committed });
        let job = serde_json::json!({ "job": 1, "uid": 1, "name": "n", "restart": 0, "phase": "CLOSED",
            "slurm_state": "CANCELLED", "comment": "", "inputs": [], "outputs": [output], "view": "" });
        serde_json::from_value(job).unwrap()
    };
    assert_eq!([true, false].map(|committed| wait_code(&job(committed), WaitFor::Out)), [0, 6]);
}

#[test]
fn users_text_cannot_add_lines_to_a_status() {
    let output = serde_json::json!({ "path": "work:\u{1b}", "uri": "s3://b/a\nb", "files": 1, "bytes": 1,
        "done_files": 1, "done_bytes": 1, "committed": true });
    let job = serde_json::json!({ "job": 1, "uid": 1, "name": "n\r", "restart": 0, "phase": "CLOSED",
        "slurm_state": "CANCELLED", "comment": "", "inputs": [], "outputs": [output], "view": "" });
    let text = one(&serde_json::from_value(job).unwrap());
    assert!([r"(n\r)", r"work:\u{1b}", r"s3://b/a\nb"].iter().all(|part| text.contains(part)), "{text}");
}
