use super::*;

const RANDOM: u64 = 0x0123_4567_89ab_cdef;
const SAMPLE: &[u8] = include_bytes!("../../samples/squeue-compact-24.11.txt");

fn parse(text: &[u8], piece_bytes: usize) -> Result<Listing, String> {
    let mut parser = Parser::new(RANDOM);
    text.chunks(piece_bytes).try_for_each(|piece| parser.feed(piece))?;
    parser.finish()
}

fn line(fields: &[&str]) -> String {
    fields.iter().map(|field| format!("{field}|{RANDOM:016x}")).collect::<String>() + "\n"
}

fn job(id: &str, task: &str, state: &str, text: &str) -> String {
    let fixed = [id, "5", "0", id, task, "N/A", "N/A", state, "1", "1", "1", "0", "", "JobHeldUser", "alice"];
    line(&[&fixed[..], &[text; 3], &["(null)", "0", "N/A", text, "main", "(null)"]].concat())
}

#[test]
fn real_squeue_output_parses_in_pieces_of_any_size() {
    let listing = parse(SAMPLE, SAMPLE.len()).unwrap();
    for piece_bytes in 1..40 {
        assert_eq!(parse(SAMPLE, piece_bytes).unwrap(), listing);
    }
    let [failed, odd, task, group, leader, component, requeued] = &listing.jobs[..] else { panic!("{listing:?}") };
    assert_eq!((failed.state, failed.nodes.as_str(), failed.held), (SlurmState::Failed, "localhost", false));
    assert_eq!((failed.array_job, failed.admin_comment.as_str(), failed.batch), (None, "", true));
    assert_eq!((odd.name.as_str(), odd.work_dir.as_str()), ("caf\u{fffd}\n9|x", "/run"));
    assert_eq!((task.job, task.array_job, task.array_task), (4, Some(3), Some(0)));
    assert_eq!((group.array_job, group.array_task, group.array_pending.as_str()), (Some(3), None, "1,2,3"));
    assert_eq!((leader.het_leader, component.het_leader, requeued.restart), (None, Some(5), 1));
    assert!(odd.held_by_admin() && requeued.held_by_admin() && task.held && !task.held_by_admin());
}

#[test]
fn text_that_imitates_another_job_stays_text() {
    let other_listing = job("8", "N/A", "COMPLETED", "x").replace("cdef", "cdee");
    let forged = format!("|0123456789abcdee\n{other_listing}|||0123456789abcde");
    let text = line(&FIELDS) + &job("7", "N/A", "PENDING", &forged) + &job("8", "N/A", "RUNNING", "x");
    let jobs = parse(text.as_bytes(), 7).unwrap().jobs;
    let states: Vec<_> = jobs.iter().map(|job| (job.job, job.state)).collect();
    assert_eq!(states, [(7, SlurmState::Pending), (8, SlurmState::Running)]);
    assert_eq!([&jobs[0].name, &jobs[0].work_dir, &jobs[0].admin_comment], [&forged; 3]);
}

#[test]
fn an_unknown_state_or_a_huge_field_affects_one_job_only() {
    let huge = "x".repeat(3 * FIELD_MAX_BYTES);
    let text = line(&FIELDS) + &job("7", "N/A", "NEW_WORD", "x") + &job("8", "N/A", "PENDING", &huge);
    let listing = parse(text.as_bytes(), 64 << 10).unwrap();
    assert_eq!((listing.unreadable, listing.jobs.len()), (vec![7], 1));
    assert!(listing.jobs[0].name.len() < huge.len());
}

#[test]
fn pending_array_tasks_merge_unless_there_is_only_one() {
    let tasks: String = (0..3000).map(|task| job("7", &task.to_string(), "PENDING", "x")).collect();
    let text = line(&FIELDS) + &tasks + &job("9", "5", "PENDING", "x");
    let jobs = parse(text.as_bytes(), 4096).unwrap().jobs;
    assert_eq!((jobs.len(), jobs[0].array_pending.split(',').count()), (2, PENDING_TASKS_MAX));
    assert_eq!((jobs[1].array_task, jobs[1].array_pending.as_str()), (Some(5), ""));
}

#[test]
fn empty_list_requires_a_header() {
    assert_eq!(parse(line(&FIELDS).as_bytes(), 64), Ok(Listing::default()));
    let shifted = line(&FIELDS) + &line(&["x"]) + &job("7", "N/A", "PENDING", "x");
    for text in [&b""[..], b"{\"jobs\": []}", &SAMPLE[..SAMPLE.len() - 30], shifted.as_bytes()] {
        assert!(parse(text, 64).is_err(), "{}", String::from_utf8_lossy(text));
    }
}
