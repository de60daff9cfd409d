//! Tests of inputs that are in a snapshot.

use forebay_control::stager::JobPhase;

use super::world::{AfterEffect, World};
use super::*;

const SCRIPT: &str = "#!/bin/sh\n#FOREBAY in snapshot://monday/set/\n";

fn submitted(script: &str) -> World {
    let mut world = World::new();
    world.snapshot = Some(3);
    world.submit(7, script);
    world
}

/// Performs effects until the hold on the snapshot is requested, and returns its place among the pending effects.
fn until_hold(world: &mut World) -> usize {
    world.list();
    loop {
        match world.pending.iter().position(|(id, _)| id.slot == Slot::Dataset(0)) {
            Some(at) => return at,
            None => world.perform(0, AfterEffect::Answered),
        }
    }
}

#[test]
fn snapshot_is_held_until_the_job_ends_and_is_reported() {
    let mut world = submitted(SCRIPT);
    world.settle();
    world.restart();
    assert_eq!((world.phase(7), world.snapshot_holds.len(), world.holds.len()), (JobPhase::Ready, 1, 0));
    assert_eq!(world.core.find(7).unwrap().view_spec().inputs[0].target, "../../../.snapshots/monday/set");
    let variable = |name: &str| world.attach[&7].env[&format!("FOREBAY_IN_SET_{name}")].clone();
    assert_eq!(["VERSION", "FILES", "READY"].map(variable), ["snapshot-3", "10", "1"]);
    world.start(7);
    world.end(7, SlurmState::Completed);
    world.settle();
    assert!(world.snapshot_holds.is_empty());
    let report = world.core.report(world.core.find(7).unwrap(), world.now);
    assert_eq!(report.status.inputs[0].snapshot.as_ref().map(|snapshot| snapshot.id), Some(3));
    assert!(report.text.contains("snapshot monday, id 3, taken 1970-01-02T00:00:00Z"), "{}", report.text);
}

#[test]
fn snapshot_hold_with_lost_reply_is_dropped_on_cancel() {
    let mut world = submitted(SCRIPT);
    let hold = until_hold(&mut world);
    world.perform(hold, AfterEffect::Lost);
    assert_eq!(world.snapshot_holds.len(), 1);
    world.end(7, SlurmState::Cancelled);
    world.settle();
    assert_eq!((world.phase(7), world.snapshot_holds.len()), (JobPhase::Closed, 0));
}

#[test]
fn snapshot_that_is_replaced_before_the_hold_stops_the_job() {
    let mut world = submitted(SCRIPT);
    until_hold(&mut world);
    world.snapshot = Some(4);
    world.settle();
    assert_eq!((world.phase(7), world.snapshot_holds.len(), world.released.len()), (JobPhase::WaitUser, 0, 0));
}

#[test]
fn job_may_start_without_its_snapshot() {
    let mut world = submitted(&format!("{SCRIPT}#FOREBAY in s3://b/data/\n#FOREBAY opt on_error=start\n"));
    until_hold(&mut world);
    world.snapshot = None;
    world.settle();
    let record = world.core.find(7).unwrap();
    assert_eq!((record.phase(), record.view_spec().inputs.len()), (JobPhase::Ready, 1));
    assert_eq!(world.core.status(record, world.now).inputs[0].snapshot, None);
}
