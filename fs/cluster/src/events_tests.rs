use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Geometry};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, Formation, FormingHost};
use forebay_wire::event::{EventCategory, EventSeverity};
use forebay_wire::map::ClusterMap;

use super::*;
use crate::events::event_text::MapSummary;
use crate::{Cluster, HOST_TIMEOUT_MS};

const ALL: EventQuery = EventQuery {
    after: 0,
    before: None,
    categories: Vec::new(),
    severity: EventSeverity::Info,
    since_s: None,
    newest_first: false,
    limit: u32::MAX,
};

fn body(text: &str) -> EventBody {
    EventBody { category: EventCategory::Job, severity: EventSeverity::Info, actor: "a@n".into(), text: text.into() }
}

fn numbers(page: &EventPage) -> Vec<u64> {
    page.events.iter().map(|event| event.sequence).collect()
}

fn map() -> ClusterMap {
    let host = FormingHost { name: "s1".into(), address: "127.0.0.1:7".into(), drives: vec![(Uuid([2; 16]), 1 << 30)] };
    let (cluster, geometry) = (Uuid([1; 16]), Geometry { data: 1, parity: 0 });
    crate::form(&Formation { name: "t".into(), cluster, geometry, shards: 1, hosts: vec![host] }).unwrap()
}

#[test]
fn log_is_bounded_and_recognizes_a_retry_after_a_reload() {
    let (kv, mut log, mut stores) = (MemoryKv::new(), EventLog::default(), Batch::default());
    for _ in 0..KEPT_EVENTS + 2 {
        log.append(None, body("x"), &mut stores);
    }
    let id = Some(Uuid([7; 16]));
    let last = log.append(id, body(&"é".repeat(MAX_TEXT_BYTES)), &mut stores);
    kv.write(stores, Durability::Flushed).unwrap();
    let (mut log, mut stores) = (EventLog::load(&kv).unwrap(), Batch::default());
    assert_eq!(log.append(id, body("again"), &mut stores), last);
    assert!(stores.is_empty());
    assert_eq!((log.events.len(), log.events[0].sequence), (KEPT_EVENTS, 4));
    let text = &log.events[KEPT_EVENTS - 1].body.text;
    assert!(text.len() <= MAX_TEXT_BYTES && text.ends_with("é..."));
    assert_eq!(log.page(&ALL).events.len(), EVENTS_PER_PAGE as usize);
}

#[test]
fn queries_filter_and_page_by_sequence_number() {
    let mut log = EventLog::default();
    let down = EventBody { category: EventCategory::Host, severity: EventSeverity::Critical, ..body("down") };
    for (time_s, body) in [(50, body("a")), (10, down), (60, body("b"))] {
        log.time_s = time_s;
        log.append(None, body, &mut Batch::default());
    }
    for (query, expected, more) in [
        (EventQuery { limit: 3, ..ALL }, vec![1, 2, 3], false),
        (EventQuery { limit: 2, newest_first: true, ..ALL }, vec![3, 2], true),
        (EventQuery { after: 1, before: Some(3), ..ALL }, vec![2], false),
        (EventQuery { since_s: Some(50), ..ALL }, vec![1, 3], false),
        (EventQuery { severity: EventSeverity::Warning, ..ALL }, vec![2], false),
        (EventQuery { categories: vec![EventCategory::Job], ..ALL }, vec![1, 3], false),
    ] {
        let page = log.page(&query);
        assert_eq!((numbers(&page), page.more), (expected, more), "{query:?}");
    }
}

#[test]
fn a_change_and_its_event_are_stored_once_and_together() {
    let kv = MemoryKv::new();
    kv.write(Cluster::first_batch(&map()), Durability::Flushed).unwrap();
    let mut cluster = Cluster::load(0, &kv).unwrap().unwrap();
    cluster.set_wall_clock(77);
    // The second request is a retry, and the third is refused.
    for id in [1, 1, 2] {
        let request = AdminRequest::CreateFs { name: "scratch".into(), compression: Compression::None };
        let request = ClusterRequest::AdminAs { id: Uuid([id; 16]), actor: "ann@login1".into(), request };
        kv.write(cluster.handle(0, request, false).stores, Durability::Flushed).unwrap();
    }
    kv.write(cluster.tick(HOST_TIMEOUT_MS + 1), Durability::Flushed).unwrap();
    kv.crash(0);
    let reply = Cluster::load(0, &kv).unwrap().unwrap().handle(0, ClusterRequest::Events(ALL), false).reply;
    let ClusterReply::Events(page) = reply else { panic!("{reply:?}") };
    let found: Vec<_> = page.events.iter().map(|e| (e.time_s, e.body.actor.as_str(), e.body.text.as_str())).collect();
    assert_eq!(found, [(77, "ann@login1", "created filesystem 'scratch'"), (77, "cluster", "host s1 is down")]);
}

#[test]
fn drive_failure_and_rebuild_are_events() {
    let mut map = map();
    let (mut summary, drive) = (MapSummary::of(&map), map.drives[0].id);
    let mut texts = |map: &ClusterMap| summary.advance(map).into_iter().map(|event| event.text).collect::<Vec<_>>();
    map.drives[0].state = forebay_wire::map::DriveState::Failed;
    map.groups[0].moves.push(forebay_wire::map::SlotMove { index: 0, since: map.epoch, from: vec![drive] });
    let name = format!("{drive} of host s1");
    assert_eq!(texts(&map), [format!("{name} is down"), format!("began to rebuild the data of {name}")]);
    assert!(texts(&map).is_empty());
    map.groups[0].moves.clear();
    assert_eq!(texts(&map), [format!("the rebuild or move of data from {name} has ended")]);
}
