use forebay_wire::cluster::AdminRequest;

use crate::world::{GIB, World, host};

fn set(world: &mut World, code: &str) -> Result<(), String> {
    world.ask(AdminRequest::SetGeometry(code.parse().unwrap()))
}

#[test]
fn a_wider_code_gets_a_layout_and_more_replicas() {
    let mut world = World::new(12, &[GIB; 2], "2+1");
    world.fill(50);
    for (code, replicas) in [("4+2", 5), ("8+2", 5), ("8+4", 9)] {
        set(&mut world, code).unwrap();
        world.settle();
        let writable = Vec::from_iter(world.map().groups.iter().filter(|group| group.writable));
        assert!(!writable.is_empty() && writable.iter().all(|group| group.geometry.to_string() == code));
        assert!(world.map().shards.iter().all(|shard| shard.replicas.len() == replicas));
    }
}

#[test]
fn a_code_that_cannot_work_is_refused() {
    let mut world = World::new(9, &[GIB], "4+2");
    world.fill(80);
    world.label(&[3, 3, 3]);
    world.settle();
    let before = world.map().clone();
    for (code, cause) in [
        ("3+2", "neither number can be lowered"),
        ("8+1", "neither number can be lowered"),
        ("8+2", "it needs 10 hosts"),
        ("4+5", "it needs 11 hosts"),
        ("6+2", "a rack could no longer fail"),
        ("4+3", "the data would fill 96 % of the usable space"),
    ] {
        let refusal = set(&mut world, code).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
    set(&mut world, "4+2").unwrap();
    assert_eq!(*world.map(), before);
    set(&mut world, "6+3").unwrap();
}

/// The drives together have room, but every stripe of the wider code needs the small hosts.
#[test]
fn a_code_that_would_overfill_some_hosts_is_refused() {
    let mut world = World::new(6, &[100 * GIB], "4+2");
    world.fill(50);
    for number in 7..=10 {
        world.ask(AdminRequest::AddHost(host(number, &[20 * GIB]))).unwrap();
    }
    world.settle();
    let refusal = set(&mut world, "8+2").unwrap_err();
    assert!(refusal.contains("first to host h7"), "{refusal}");
}
