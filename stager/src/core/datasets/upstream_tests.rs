use forebay_control::stager::{Amendment, JobPhase};
use forebay_directive::mark;

use super::*;
use crate::core::world::{AfterEffect, World};
use crate::core::{Action, Input, Work};

const WRITER: &str = "#FOREBAY scratch\n#FOREBAY out work:r/ s3://b/a/r/\n";

fn running(script: &str) -> World {
    let mut world = World::new();
    world.sources.insert("s3://b/a/".into());
    world.submit(2, script);
    world.settle();
    world.start(2);
    world
}

fn park(world: &mut World) {
    world.owed.clear();
    world.end(2, SlurmState::Completed);
    while let Some((id, action)) = world.pending.first().cloned() {
        if matches!(action, Action::Run { work: Work::Export { .. }, .. }) {
            world.pending.remove(0);
            world.input(Input::Failed(id, user_problem("E-OUT-EXISTS", "taken", "redirect it")));
        } else {
            world.perform(0, AfterEffect::Answered);
        }
    }
    assert_eq!(world.phase(2), JobPhase::Parked);
}

fn warnings(world: &World, job: u32) -> Vec<String> {
    world.core.status(world.core.find(job).unwrap(), world.now).warnings.into_iter().map(|it| it.text).collect()
}

#[test]
fn a_prefix_overlaps_only_at_a_slash() {
    assert!(
        overlap("s3://b/a/", "s3://b/a/r") && overlap("s3://b/a/r/", "s3://b/a") && overlap("s3://b/a", "s3://b/a/")
    );
    assert!(!overlap("s3://b/a", "s3://b/ab/") && !overlap("", "s3://b/a"));
}

#[test]
fn a_job_waits_for_its_users_running_job_that_will_write_its_source() {
    let mut world = running(WRITER);
    world.submit_reader(4, "a", "");
    world.settle();
    assert_eq!((world.comment(4).as_str(), world.tier.probes), ("forebay: waiting for the outputs of job 2", 0));
    world.end(2, SlurmState::Completed);
    world.settle();
    assert_eq!((world.phase(4), warnings(&world, 4)), (JobPhase::Ready, vec![]));
}

#[test]
fn a_job_is_held_if_the_output_that_it_has_waited_for_never_comes() {
    for ending in [SlurmState::Failed, SlurmState::Completed] {
        let mut world = running(WRITER);
        world.submit_reader(4, "a", "");
        world.settle();
        world.nothing_written = true;
        world.end(2, ending);
        world.settle();
        assert!(world.comment(4).contains("E-IN-UPSTREAM job 2 did not deliver s3://b/a/r/"), "{}", world.comment(4));
        world.nothing_written = false;
        world.submit_reader(6, "a", "");
        world.input(Input::Retry(world.core.find(4).unwrap().key.clone()));
        world.settle();
        assert_eq!([4, 6].map(|job| world.phase(job)), [JobPhase::Ready; 2]);
    }
}

#[test]
fn a_job_waits_for_a_held_one_until_its_user_says_otherwise() {
    let mut world = World::new();
    world.sources.insert("s3://b/a/".into());
    world.submit(2, &format!("#FOREBAY in s3://b/typo/\n{WRITER}"));
    world.settle();
    world.submit_reader(4, "a", "");
    world.settle();
    assert!(world.comment(4).contains("waiting for job 2, which is held"), "{}", world.comment(4));
    world.input(Input::Retry(world.core.find(4).unwrap().key.clone()));
    world.settle();
    assert_eq!(world.phase(4), JobPhase::Ready);
}

#[test]
fn parked_results_hold_their_users_next_job_and_only_warn_another_user() {
    let mut world = running(WRITER);
    park(&mut world);
    world.submit_reader(4, "a", "");
    world.submit_reader(5, "a", "");
    world.settle();
    assert!(world.comment(4).contains("waiting for the parked outputs of job 2"), "{}", world.comment(4));
    assert_eq!(warnings(&world, 5), ["s3://b/a/ may lack an earlier job's output: another user's job has parked it"]);
    assert!(world.attach[&5].env[mark::WARNINGS_VARIABLE].contains(STALE));
    world.input(Input::Retry(world.core.find(2).unwrap().key.clone()));
    world.settle();
    assert_eq!(world.phase(4), JobPhase::Ready);
}

#[test]
fn the_jobs_of_a_sweep_do_not_run_one_by_one() {
    let script = "#FOREBAY in s3://b/a/\n#FOREBAY scratch\n#FOREBAY out work: s3://b/a/%j/\n";
    let mut world = running(script);
    world.submit(4, script);
    world.settle();
    assert_eq!((world.phase(4), warnings(&world, 4).len()), (JobPhase::Ready, 1));
}

#[test]
fn a_dependant_without_directives_is_released_after_delivery() {
    let mut world = running(WRITER);
    world.submit(3, "true\n");
    world.jobs.get_mut(&3).unwrap().admin_comment = format!("{}2", mark::COMMENT_AFTER);
    park(&mut world);
    world.settle();
    assert!(world.jobs[&3].held, "{}", world.comment(3));
    world.input(Input::Retry(world.core.find(2).unwrap().key.clone()));
    world.settle();
    assert!(!world.jobs[&3].held && !world.views.contains("3"));
}

#[test]
fn jobs_that_replace_one_file_of_their_source_take_turns() {
    let script = "#FOREBAY in s3://b/a/\n#FOREBAY scratch\n#FOREBAY out work:n s3://b/a/n conflict=overwrite\n";
    let mut world = running(script);
    world.submit(4, script);
    world.settle();
    assert_eq!(world.comment(4), "forebay: waiting for the outputs of job 2");
}

#[test]
fn an_output_that_is_redirected_or_discarded_holds_dependants_and_warns_other_readers() {
    let redirect = Amendment::Redirect { output: None, destination: "s3://b/elsewhere/".into() };
    for amendment in [redirect, Amendment::Discard] {
        let mut world = running(WRITER);
        world.submit_reader(4, "a", "");
        world.jobs.get_mut(&4).unwrap().dependency = "afterok:2".into();
        park(&mut world);
        world.settle();
        world.input(Input::Amend(world.core.find(2).unwrap().key.clone(), amendment));
        world.settle();
        assert!(world.comment(4).contains("E-IN-UPSTREAM job 2 did not deliver s3://b/a/r/"), "{}", world.comment(4));
        world.submit_reader(6, "a", "");
        world.settle();
        assert_eq!((world.phase(2), world.phase(6), warnings(&world, 6).len()), (JobPhase::Closed, JobPhase::Ready, 1));
    }
}

#[test]
fn a_dependant_of_a_later_component_waits_for_the_heterogeneous_job() {
    let mut world = running(WRITER);
    let component = crate::core::SlurmJob { job: 3, het_leader: Some(2), ..world.jobs[&2].clone() };
    world.jobs.insert(3, component);
    world.submit(4, "#FOREBAY scratch\n");
    world.jobs.get_mut(&4).unwrap().dependency = "afterok:3".into();
    park(&mut world);
    world.settle();
    assert!(world.jobs[&4].held && world.comment(4).contains("job 2"), "{}", world.comment(4));
}
