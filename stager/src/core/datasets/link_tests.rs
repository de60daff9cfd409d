use forebay_control::dataset::{DatasetRequest, LinkState, LinkStatus};
use forebay_directive::mark::LINK_MOUNTS_VARIABLE;

use super::*;
use crate::core::datasets_tests::{ALICE, uri, with_room_for};
use crate::core::world::{World, policy};
use crate::core::{Policy, SlurmState};

const PATH: &str = "/mnt/forebay/data";

fn link(name: &str, path: &str) -> DatasetRequest {
    DatasetRequest::Link { uri: uri(name), path: path.into(), include: vec![], exclude: vec![], refresh_s: None }
}

impl World {
    fn linked(mut self) -> Self {
        self.sources.insert(uri("a"));
        self.request(link("a", PATH)).unwrap();
        self
    }

    fn refresh(&mut self, pin: &str) {
        self.tier.pin = pin.into();
        self.request(DatasetRequest::Refresh { path: PATH.into() }).unwrap();
    }

    fn link_status(&mut self) -> Option<LinkStatus> {
        self.core.list_datasets(self.now, 0, None).links.pop()
    }

    fn submit_linked(&mut self, job: u32, more: &str) {
        self.submit(job, &format!("#FOREBAY in {PATH} {more}\n"));
        self.settle();
    }

    fn mounts_version(&self, job: u32) -> bool {
        self.attach[&job].env.get(LINK_MOUNTS_VARIABLE).is_some_and(|it| it.contains(&self.version_of(job)))
    }
}

#[test]
fn link_changes_only_on_request_and_keeps_no_version_that_no_job_has_read() {
    let mut world = World::new().linked();
    let first = world.tier.shown[PATH];
    world.tier.pin = "q".into();
    world.restart();
    world.settle();
    assert_eq!((world.tier.shown[PATH], world.tier.probes), (first, 1));
    world.refresh("q");
    assert_ne!(world.tier.shown[PATH], first);
    assert_eq!(Vec::from_iter(world.tier.directories.keys()), [&world.tier.shown[PATH]]);
    assert_eq!((world.link_status().unwrap().state, world.tier.hot.len()), (LinkState::Current, 0));
}

#[test]
fn directory_stays_under_its_job_while_new_jobs_get_the_newest_version() {
    let mut world = World::new().linked();
    world.submit_linked(2, "");
    world.start(2);
    world.refresh("q");
    let status = world.link_status().unwrap();
    assert_eq!(
        (status.state, status.waits_for_job, status.version),
        (LinkState::Deferred, Some(2), Some(world.version_of(2)))
    );
    world.submit_linked(4, "");
    assert!(world.mounts_version(4) && !world.mounts_version(2));
    assert_eq!(world.request(DatasetRequest::Unlink { path: PATH.into() }).unwrap_err(), "E-LINK-BUSY");
    world.end(2, SlurmState::Completed);
    world.complete(4);
    assert_eq!(world.tier.shown[PATH].to_string(), world.version_of(4));
    world.submit_linked(6, &format!("version={}", world.version_of(2)));
    assert!(world.mounts_version(6) && world.version_of(6) == world.version_of(2));
    world.complete(6);
    world.request(DatasetRequest::Unlink { path: PATH.into() }).unwrap();
    assert_eq!((world.link_status(), world.tier.directories.len(), world.tier.shown.len()), (None, 0, 0));
    assert_eq!(world.core.list_datasets(world.now, 0, None).datasets, []);
}

#[test]
fn queued_job_moves_on_to_the_links_next_version() {
    let mut world = World::new().linked();
    world.submit_linked(2, "");
    world.refresh("q");
    assert_eq!((world.tier.shown[PATH].to_string(), world.jobs[&2].held), (world.version_of(2), false));
}

#[test]
fn readers_narrow_at_once_and_widen_only_with_the_files() {
    let mut world = World::new();
    world.tier.readers = Readers::Everyone;
    let mut world = world.linked();
    world.submit_linked(2, "");
    world.start(2);
    assert_eq!(world.tier.opened[&None], Readers::Everyone);
    world.tier.readers = Readers::Group(7);
    world.refresh("p");
    assert!(world.tier.opened.values().all(|readers| *readers == Readers::Group(7)));
    world.end(2, SlurmState::Completed);
    world.settle();
    world.submit_linked(4, "");
    world.start(4);
    world.tier.readers = Readers::Everyone;
    world.refresh("p");
    assert_eq!(world.tier.opened[&None], Readers::Group(7), "it still has the group's files");
    world.end(4, SlurmState::Completed);
    world.settle();
    assert_eq!(world.tier.opened[&None], Readers::Everyone);
}

#[test]
fn idle_links_data_makes_way_for_a_job() {
    let mut world = with_room_for(1).linked();
    world.submit_linked(2, "");
    world.complete(2);
    world.submit_reader(4, "b", "");
    world.complete(4);
    assert_eq!(world.tier.sources(Step::Evict), [PATH]);
}

#[test]
fn bad_requests_are_refused_and_a_link_that_never_worked_is_forgotten() {
    let mut world = World::new().linked();
    for path in ["/etc/data", "/mnt/forebay", "/mnt/forebay/../etc", "data", "/mnt/forebay-x/a", "/mnt/forebay/a\nb"] {
        assert_eq!(world.request(link("a", path)).unwrap_err(), NO_PLACE, "{path}");
    }
    assert_eq!(world.request(link("b", PATH)).unwrap_err(), "E-LINK-BUSY");
    for request in [DatasetRequest::Refresh { path: PATH.into() }, DatasetRequest::Unlink { path: PATH.into() }] {
        assert_eq!(world.core.request_datasets(world.now, (1001, 1001), request).unwrap_err().code, "E-LINK-UNKNOWN");
    }
    world.request(link("missing", "/mnt/forebay/other")).unwrap();
    assert_eq!(world.core.list_datasets(world.now, ALICE.0, None).links.len(), 1);
}

#[test]
fn prestaged_link_is_hot_after_each_change_until_it_leaves_the_configuration() {
    let source = Source { uri: uri("data"), link: Some(PATH.into()), ..Source::default() };
    let mut world = World::with(Policy { prestage: vec![(source, 600_000)], ..policy() });
    world.settle();
    let recalls = world.tier.sources(Step::Recall).len();
    world.tier.pin = "q".into();
    world.settle();
    assert!(recalls > 0 && world.tier.sources(Step::Recall).len() > recalls && world.tier.holding.len() == 1);
    world.policy.prestage.clear();
    world.restart();
    world.settle();
    assert_eq!((world.link_status(), world.tier.holding.len(), world.tier.shown.len()), (None, 0, 0));
}
