use forebay_control::stager::{JobPhase, JobStatus};

use super::*;
use crate::core::world::{AfterEffect, SCRIPT, World};
use crate::core::{Action, Channel, Input, SlurmState, Work};

const JOB: u32 = 7;
const DAY_MS: Millis = 86_400_000;

fn running() -> World {
    let mut world = World::new();
    world.submit(JOB, SCRIPT);
    world.settle();
    world.start(JOB);
    world.settle();
    world
}

/// Performs all effects, refusing exports. Returns the channels of the notices that were sent.
fn settle_refusing_exports(world: &mut World) -> Vec<Channel> {
    let mut sent = Vec::new();
    world.list();
    while let Some((id, action)) = world.pending.first().cloned() {
        if let Action::Notify(notice) = &action {
            sent.push(notice.channel);
        }
        if matches!(action, Action::Run { work: Work::Export { .. }, .. }) {
            world.pending.remove(0);
            world.input(Input::Failed(id, user_problem("E-OUT-403", "denied", "ask")));
        } else {
            world.perform(0, AfterEffect::Answered);
        }
    }
    sent
}

fn parked() -> World {
    let mut world = running();
    world.end(JOB, SlurmState::Completed);
    assert_eq!(settle_refusing_exports(&mut world), [Channel::Accounting, Channel::Mail]);
    assert_eq!(world.phase(JOB), JobPhase::Parked);
    world
}

fn amend(world: &mut World, amendment: Amendment) -> Result<(), String> {
    let record = world.core.find(JOB).unwrap();
    let (key, allowed) = (record.key.clone(), world.core.may_amend(record, &amendment));
    world.input(Input::Amend(key, amendment));
    allowed.map_err(|refusal| refusal.code)
}

fn status(world: &World) -> JobStatus {
    world.core.status(world.core.find(JOB).unwrap(), world.now)
}

fn redirect(output: Option<&str>, destination: &str) -> Amendment {
    Amendment::Redirect { output: output.map(str::to_owned), destination: destination.into() }
}

#[test]
fn a_parked_output_is_announced_once_and_can_be_redirected() {
    let mut world = parked();
    world.restart();
    assert_eq!(settle_refusing_exports(&mut world), []);
    assert_eq!(amend(&mut world, redirect(None, "s3://b/../x")).unwrap_err(), "E-DIR-VALUE");
    assert_eq!(amend(&mut world, redirect(Some("2"), "s3://b/x/")).unwrap_err(), "E-REDIRECT-WHICH");
    amend(&mut world, redirect(Some("work:res/"), "s3://b/new/%j/")).unwrap();
    world.settle();
    let done = status(&world);
    assert!(done.outputs[0].committed && done.outputs[0].uri == "s3://b/new/7/", "{done:?}");
    assert!(world.core.find(JOB).unwrap().user.told[Channel::Accounting as usize].contains("delivered"));
    assert_eq!(amend(&mut world, Amendment::Keep { seconds: 1 }).unwrap_err(), "E-JOB-GONE");
}

#[test]
fn keep_outlasts_delivery_and_parking() {
    let mut world = running();
    assert_eq!(amend(&mut world, Amendment::Discard).unwrap_err(), "E-JOB-ACTIVE");
    amend(&mut world, Amendment::Keep { seconds: 3_600 }).unwrap();
    world.end(JOB, SlurmState::Completed);
    world.settle();
    assert_eq!(world.phase(JOB), JobPhase::Done);
    world.now += DAY_MS;
    world.settle();
    assert_eq!(world.phase(JOB), JobPhase::Closed);
    let mut world = parked();
    amend(&mut world, Amendment::Keep { seconds: 40 * 86_400 }).unwrap();
    world.now += 39 * DAY_MS;
    world.settle();
    assert_eq!(world.phase(JOB), JobPhase::Parked);
}

#[test]
fn discard_removes_the_scratch_at_once_and_sends_no_mail() {
    let mut world = parked();
    amend(&mut world, Amendment::Discard).unwrap();
    assert!(world.core.may_retry(world.core.find(JOB).unwrap()).is_err());
    for output in world.owed.values_mut() {
        output.clear();
    }
    assert_eq!(settle_refusing_exports(&mut world), [Channel::Accounting]);
    assert!(status(&world).comment.contains("E-OUT-DISCARDED") && world.views.is_empty());
}

#[test]
fn status_names_the_cause_of_a_delayed_output() {
    let mut world = running();
    world.store_down = true;
    world.end(JOB, SlurmState::Completed);
    world.settle();
    let delayed = status(&world);
    assert_eq!((delayed.phase, delayed.problem.unwrap().code.as_str()), (JobPhase::Outgoing, "E-INFRA-STORE"));
    assert!(delayed.comment.contains("waiting since"), "{}", delayed.comment);
}
