use forebay_env::{Durability, MemoryKv};

use super::*;

#[test]
fn a_session_that_is_being_opened_is_not_older_but_one_of_an_earlier_leader_may_be() {
    let (kv, mut stores) = (MemoryKv::new(), Batch::default());
    let mut sessions = Sessions::load(0, &kv).unwrap();
    let id = sessions.open(0, 0, ("stagerd@c".into(), "fs".into()), &mut stores);
    assert!(!sessions.may_have_older_than(21) && sessions.older_stager().is_none());
    sessions.note_protocol(id, 20);
    assert!(sessions.may_have_older_than(21) && sessions.older_stager().is_some());
    kv.write(stores, Durability::Flushed).unwrap();
    assert!(Sessions::load(0, &kv).unwrap().may_have_older_than(21));
}
