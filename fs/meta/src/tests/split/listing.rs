//! Listings of a directory that is being split and changed concurrently.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::FileKind;
use proptest::prelude::*;

use super::*;

fn text(entry: &DirEntry) -> String {
    String::from_utf8_lossy(&entry.name).into_owned()
}

/// Lists a directory a few entries at a time, while it grows past the threshold and splits, and while entries are added
/// and removed.
fn run(seed: u64, limit: u32, before: usize, trouble: u64) {
    let mut world = World::splitting(4, seed, FEW);
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o755);
    for n in 0..before {
        world.make_file(&ROOT, dir, &format!("kept{n:03}")).unwrap();
        world.make_file(&ROOT, dir, &format!("goes{n:03}")).unwrap();
    }
    world.trouble = trouble;
    let (mut made, mut goes) = (0, 0);
    let mut all = Vec::new();
    let mut after = 0;
    loop {
        let mut meanwhile = |world: &mut World| {
            for _ in 0..world.rng.roll(6) {
                world.happen();
            }
            if world.rng.roll(2) == 0 && made < 60 {
                world.make_file(&ROOT, dir, &format!("late{made:03}")).unwrap();
                made += 1;
            }
            if world.rng.roll(4) == 0 && goes < before {
                world.remove_file(&ROOT, dir, &format!("goes{goes:03}")).unwrap();
                goes += 1;
            }
        };
        meanwhile(&mut world);
        let (entries, end) = world.some_entries(dir, after, limit, &mut meanwhile);
        after = entries.last().map_or(after, |entry| entry.cookie);
        all.extend(entries);
        if end {
            break;
        }
    }
    let mut times: BTreeMap<String, u32> = BTreeMap::new();
    all.iter().for_each(|entry| *times.entry(text(entry)).or_default() += 1);
    assert!(times.values().all(|times| *times == 1), "seed {seed}: given twice: {times:?}");
    for n in 0..before {
        assert!(times.contains_key(&format!("kept{n:03}")), "seed {seed}: kept{n:03} is missing");
    }
    assert!(times.contains_key(".") && times.contains_key(".."));
    world.trouble = 0;
    world.settle();
    world.check();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 20, ..ProptestConfig::default() })]

    #[test]
    fn stable_entries_are_listed_once(seed: u64, limit in 1_u32..40, before in 1_usize..30) {
        run(seed, limit, before, 0);
    }

    #[test]
    fn stable_entries_are_listed_once_with_lost_messages(seed: u64, limit in 1_u32..40, before in 1_usize..30) {
        run(seed, limit, before, 5);
    }
}

#[test]
fn cookies_are_stable_and_seekable() {
    let mut world = World::splitting(4, 9, FEW);
    let dir = split_directory(&mut world, 150);
    for n in 0..50 {
        world.make_file(&ROOT, dir, &format!("new{n}")).unwrap();
    }
    let all = world.list(dir, 33, &mut |_| {});
    assert_eq!(all.len(), 202);
    let distinct: BTreeSet<u64> = all.iter().map(|entry| entry.cookie).collect();
    assert_eq!(distinct.len(), all.len());
    for (n, entry) in all.iter().enumerate() {
        let (rest, _) = world.some_entries(dir, entry.cookie, 10, &mut |_| {});
        let expected: Vec<String> = all[n + 1..].iter().take(rest.len()).map(text).collect();
        assert_eq!(rest.iter().map(text).collect::<Vec<_>>(), expected);
        assert!(!rest.is_empty() || n + 1 == all.len());
    }
}

#[test]
fn partition_listing_checks_directory_permissions() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 60);
    world.make_file(&ROOT, dir, "mine").unwrap();
    world.set(&ROOT, dir, SetAttr { mode: Some(0o744), ..SetAttr::default() }).unwrap();
    let user = Cred { uid: 7, gid: 7, groups: Vec::new() };
    for part in world.layouts[&dir].parts.clone() {
        let op = |held| ReadOp::ReadPart { part, after: 2, below: u64::MAX, limit: 100, with_attrs: true, held };
        let Ok(MetaReply::Entries { entries, .. }) = world.read(&user, part.shard(), &op(false)) else { panic!() };
        assert!(!entries.is_empty() && entries.iter().all(|entry| entry.attr.is_none()));
        assert!(entries.iter().all(|entry| entry.kind == FileKind::Regular));
    }
    world.set(&ROOT, dir, SetAttr { mode: Some(0o711), ..SetAttr::default() }).unwrap();
    for part in world.layouts[&dir].parts.clone() {
        let op = |held| ReadOp::ReadPart { part, after: 2, below: u64::MAX, limit: 100, with_attrs: false, held };
        assert_eq!(world.read(&user, part.shard(), &op(false)), Err(Errno::Access));
        assert!(world.read(&user, part.shard(), &op(true)).is_ok(), "allowed for a session that has it open");
    }
}
