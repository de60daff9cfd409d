use forebay_control::dataset::DatasetRequest;
use forebay_control::stager::JobPhase;

use super::*;
use crate::core::SlurmState;
use crate::core::datasets::Step;
use crate::core::datasets_tests::{ALICE, with_room_for};
use crate::core::world::World;

const PATH: &str = "/mnt/forebay/data";

#[test]
fn only_whole_components_are_below_a_path() {
    assert_eq!(["/a/b", "/a/b/c", "/a/bc", "/a"].map(|path| below("/a/b/", path)), [Some(""), Some("/c"), None, None]);
}

#[test]
fn path_is_held_from_its_first_job_to_the_end_of_its_last() {
    let mut world = World::new();
    for job in [2, 4] {
        world.submit(job, &format!("#FOREBAY in {PATH}\n"));
        world.settle();
        world.restart();
    }
    assert_eq!(world.attach[&2].env["FOREBAY_IN_DATA"], PATH);
    world.complete(2);
    assert_eq!((world.tier.holding.len(), world.tier.sources(Step::Recall)), (1, vec![PATH]));
    world.complete(4);
    assert_eq!(world.tier.holding.len(), 0);
    assert_eq!(world.core.list_datasets(world.now, 0, None).datasets, []);
}

#[test]
fn users_files_are_not_evicted_for_space_or_on_request() {
    let mut world = with_room_for(1);
    world.request(DatasetRequest::Pin { target: PATH.into() }).unwrap();
    assert_eq!(world.tier.holding.len(), 0, "it exceeds the user's limit");
    let mut world = with_room_for(2);
    world
        .request(DatasetRequest::Prefetch { uri: PATH.into(), include: vec![], exclude: vec![], keep_s: 9_999 })
        .unwrap();
    for (job, name) in [(2, "a"), (4, "b")] {
        world.submit_reader(job, name, "");
        world.complete(job);
    }
    assert_eq!(
        world.request(DatasetRequest::Evict { target: PATH.into(), remove: true }).unwrap_err(),
        "E-DATASET-BUSY"
    );
    assert!(world.tier.sources(Step::Evict).iter().all(|uri| *uri != PATH));
    world.request(DatasetRequest::Unpin { target: PATH.into() }).unwrap();
    assert_eq!(world.core.list_datasets(world.now, ALICE.0, Some(PATH)).datasets, []);
}

#[test]
fn delivered_path_is_evicted_only_after_a_delivery() {
    let mut world = World::new();
    for (job, ending) in [(2, SlurmState::Failed), (4, SlurmState::Completed)] {
        world.submit(job, &format!("#FOREBAY out {PATH}/%j s3://b/out/%j/ evict=yes\n"));
        world.settle();
        world.start(job);
        world.end(job, ending);
        world.settle();
    }
    assert_eq!(world.tier.sources(Step::Evict), [format!("{PATH}/4")]);
    world.submit(6, "#FOREBAY out /etc s3://b/etc/\n");
    world.settle();
    assert_eq!(world.phase(6), JobPhase::WaitUser);
}
