use forebay_control::stager::JobPhase;
use forebay_directive::mark;

use super::*;
use crate::core::world::{SCRIPT, World};

const JOB: u32 = 7;

/// Does what `job_submit.lua` does when a user holds or releases a job that waits for its data.
fn note(world: &mut World, note: &str) {
    world.jobs.get_mut(&JOB).unwrap().comment = format!("mine {note}");
}

fn waiting(script: &str) -> World {
    let mut world = World::new();
    world.core.set_burst_buffer(true);
    world.store_down = true;
    world.submit(JOB, script);
    world.settle();
    world.store_down = false;
    world
}

#[test]
fn a_users_hold_during_staging_lasts_until_the_user_releases_it() {
    let mut world = waiting(SCRIPT);
    note(&mut world, USER_HELD);
    world.settle();
    assert_eq!((world.phase(JOB), world.jobs[&JOB].held), (JobPhase::Ready, true));
    note(&mut world, USER_RELEASED);
    world.settle();
    assert_eq!((world.jobs[&JOB].held, world.jobs[&JOB].comment.as_str()), (false, ""));
}

#[test]
fn a_release_during_staging_takes_effect_when_the_data_is_ready() {
    let mut world = World::new();
    world.store_down = true;
    world.submit(JOB, SCRIPT);
    world.jobs.get_mut(&JOB).unwrap().admin_comment = mark::COMMENT_USER_HOLD.into();
    world.settle();
    note(&mut world, USER_RELEASED);
    world.list();
    assert!(world.released.is_empty());
    world.store_down = false;
    world.settle();
    assert_eq!(world.released, [JOB]);
}

#[test]
fn the_burst_buffer_gates_open_after_stage_in_and_after_delivery() {
    let mut world = waiting(&format!("{SCRIPT}#FOREBAY opt gate=bb\n{}\n", mark::BURST_BUFFER));
    let is_open = |world: &World, until| world.core.is_gate_open(JOB, until, world.now);
    assert!(!is_open(&world, WaitFor::Ready));
    world.settle();
    assert!(is_open(&world, WaitFor::Ready) && !world.jobs[&JOB].held);
    world.start(JOB);
    world.store_down = true;
    world.end(JOB, SlurmState::Completed);
    world.settle();
    assert!(!is_open(&world, WaitFor::Out));
    world.store_down = false;
    world.settle();
    assert!(is_open(&world, WaitFor::Out) && world.exported.len() == 1);
}

#[test]
fn a_hold_that_slurm_relabels_after_a_failed_dependency_is_lifted_and_an_administrators_is_not() {
    for is_admins in [false, true] {
        let mut world = waiting(SCRIPT);
        world.set_hold(JOB, Some(if is_admins { "JobHeldAdmin" } else { "JobHeldUser" }));
        for dependency in ["afterok:2(unfulfilled)", "afterok:2(failed)", ""] {
            world.jobs.get_mut(&JOB).unwrap().dependency = dependency.into();
            if dependency.contains("failed") {
                world.set_hold(JOB, Some("JobHeldAdmin"));
            }
            world.list();
        }
        world.settle();
        assert_eq!((world.phase(JOB), world.jobs[&JOB].held), (JobPhase::Ready, is_admins));
    }
}
