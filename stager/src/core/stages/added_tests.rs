use forebay_control::stager::JobPhase;

use super::*;
use crate::core::world::{SCRIPT, World};

const JOB: u32 = 8;
const OWNER: u32 = 1000;
const MORE: &str = "in s3://b/more/";

fn running(has_directives: bool) -> World {
    let mut world = World::new();
    world.sources.insert("s3://b/more/".into());
    world.submit(JOB, SCRIPT);
    if !has_directives {
        let job = world.jobs.get_mut(&JOB).unwrap();
        (job.held, job.reason, job.admin_comment) = Default::default();
    }
    world.settle();
    world.start(JOB);
    world.settle();
    world
}

/// Repeats the request as the command does.
fn add(world: &mut World, uid: u32, directive: &str) -> Result<String, String> {
    for round in 0..10 {
        let request = InRequest { job: JOB, directive: directive.into(), is_repeat: round > 0 };
        match world.core.request_input(world.now, uid, &request) {
            Ok(Addition::Staged(path)) => return Ok(path),
            Ok(Addition::Due(input, _)) => world.input(*input),
            Err(refusal) if refusal.code == GOES_ON => {}
            Err(refusal) => return Err(refusal.code),
        }
        world.now += 1000;
        world.settle();
    }
    panic!("{directive} has no end: {:?}", world.core.find(JOB));
}

#[test]
fn a_running_job_holds_an_added_input_until_it_ends() {
    for has_directives in [true, false] {
        let mut world = running(has_directives);
        assert_eq!(add(&mut world, OWNER + 1, MORE), Err("E-JOB-UNKNOWN".into()));
        assert_eq!(world.core.find(JOB).is_some(), has_directives);
        let path = add(&mut world, OWNER, MORE).unwrap();
        world.restart();
        assert_eq!(add(&mut world, OWNER, MORE), Ok(path.clone()));
        let record = world.core.find(JOB).unwrap();
        assert!(record.inputs.last().is_some_and(|input| input.hot && input.may_hold()), "{record:?}");
        assert_eq!(world.core.variables(record)["FOREBAY_IN_MORE"], path);
        world.end(JOB, SlurmState::Completed);
        world.detach(JOB);
        (0..5).for_each(|_| world.round());
        assert!(matches!(world.phase(JOB), JobPhase::Done | JobPhase::Closed), "{:?}", world.phase(JOB));
        assert!(!world.core.find(JOB).unwrap().inputs.iter().any(InputRecord::may_hold));
        assert_eq!(add(&mut world, OWNER, MORE), Err("E-JOB-IDLE".into()));
    }
}

#[test]
fn a_refused_input_leaves_no_trace_and_can_be_tried_again() {
    let mut world = running(true);
    for (directive, code) in [
        ("in s3://b/late/", "E-IN-404"),
        ("in s3://b/more/ as=data", "E-DIR-VALUE"),
        ("in s3://b/more/ mode=cow", "E-DIR-VALUE"),
        ("in s3://b/more/; in s3://b/late/", "E-DIR-VALUE"),
    ] {
        assert_eq!(add(&mut world, OWNER, directive), Err(code.into()), "{directive}");
        let status = world.core.status(world.core.find(JOB).unwrap(), world.now);
        assert_eq!((status.phase, status.problem, status.inputs.len()), (JobPhase::Running, None, 1));
    }
    world.sources.insert("s3://b/late/".into());
    assert!(add(&mut world, OWNER, "in s3://b/late/").is_ok());

    world.core.policy.pinned_percent_per_user = 0;
    assert_eq!(add(&mut world, OWNER, MORE), Err("E-IN-QUOTA".into()));
}
