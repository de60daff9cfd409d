use super::*;
use crate::core::world::World;

fn read_only_inputs(rest: &str) -> Vec<String> {
    let mut world = World::new();
    world.submit(7, &format!("#!/bin/sh\n#FOREBAY in s3://b/data/\n{rest}\n"));
    world.settle();
    world.restart();
    world.settle();
    assert!(world.attach[&7].ready);
    world.attach[&7].read_only.clone()
}

#[test]
fn only_the_directive_selects_the_read_only_mount() {
    for rest in ["make", "chmod +x tool", "#FOREBAY opt chmod=yes"] {
        assert!(read_only_inputs(rest).is_empty(), "{rest}");
    }
    assert_eq!(read_only_inputs("#FOREBAY opt chmod=no\nchmod +x tool"), ["data"]);
}

#[test]
fn jobs_in_a_journal_of_0_3_0_may_chmod() {
    for stored in [r#"{"warm":true,"may_chmod":false}"#, r#"{"warm":true,"may_chmod":true}"#] {
        let options: JobOptions = serde_json::from_str(stored).unwrap();
        assert_eq!(options, JobOptions { warm: true, ..JobOptions::default() });
    }
}
