//! Runs random operations on a cluster that splits directories and on one that never does. Both must give the same
//! replies and end with the same entries.

use forebay_wire::meta::RenameHow;
use proptest::prelude::*;

use super::*;

/// Number of names that operations choose from.
const NAMES: u64 = 40;

#[derive(Clone, Debug)]
enum Op {
    File(usize, String),
    Dir(usize, String),
    Unlink(usize, String),
    Rmdir(usize, String),
    Rename((usize, String), (usize, String), RenameHow),
    Link((usize, String), (usize, String)),
    Chmod(usize, u16),
    LookUp(usize, String),
}

fn choose(rng: &mut super::super::world::Rng) -> Op {
    let dir = rng.roll(2) as usize;
    let mut name = || format!("n{}", rng.roll(NAMES));
    let (a, b) = (name(), name());
    match rng.roll(20) {
        0..7 => Op::File(dir, a),
        7 | 8 => Op::Dir(dir, a),
        9 | 10 => Op::Unlink(dir, a),
        11 => Op::Rmdir(dir, a),
        12..15 => {
            let how = [RenameHow::Replace, RenameHow::NoReplace, RenameHow::Exchange][rng.roll(3) as usize];
            Op::Rename((dir, a), (rng.roll(2) as usize, b), how)
        }
        15 => Op::Link((dir, a), (rng.roll(2) as usize, b)),
        16 => Op::Chmod(dir, 0o700 | rng.roll(8) as u16),
        _ => Op::LookUp(dir, a),
    }
}

/// Runs an operation, and returns its result as text that does not depend on inode numbers.
fn carry_out(world: &mut World, dirs: &[InodeId; 2], op: &Op) -> String {
    let done = |reply: Result<MetaReply, Errno>| match reply {
        Ok(MetaReply::Entry { kind, created, .. }) => format!("{kind:?} {created}"),
        Ok(MetaReply::Attr(attr)) => format!("{:o}", attr.mode),
        other => format!("{other:?}"),
    };
    match op {
        Op::File(dir, name) => format!("{:?}", world.make_file(&ROOT, dirs[*dir], name).map(drop)),
        Op::Dir(dir, name) => format!("{:?}", world.make_dir(dirs[*dir], name).map(drop)),
        Op::Unlink(dir, name) => done(world.remove_file(&ROOT, dirs[*dir], name)),
        Op::Rmdir(dir, name) => done(world.remove_dir(dirs[*dir], name)),
        Op::Rename((dir, name), (new_dir, new_name), how) => {
            let op = |at: &[InodeId]| MutateOp::Rename {
                parent: at[0],
                name: name.clone().into(),
                new_parent: at[1],
                new_name: new_name.clone().into(),
                how: *how,
                expected: Vec::new(),
            };
            done(world.at_names(&ROOT, &[(dirs[*dir], name), (dirs[*new_dir], new_name)], op))
        }
        Op::Link((dir, name), (new_dir, new_name)) => match world.look_up(dirs[*dir], name) {
            Err(errno) => format!("{errno:?}"),
            Ok(ino) => {
                let op = |at: &[InodeId]| MutateOp::Link { ino, parent: at[0], name: new_name.clone().into() };
                done(world.at_names(&ROOT, &[(dirs[*new_dir], new_name)], op))
            }
        },
        Op::Chmod(dir, mode) => {
            let set = SetAttr { mode: Some(*mode), ..SetAttr::default() };
            done(world.set(&ROOT, dirs[*dir], set).map_err(|error| panic!("{error}")))
        }
        Op::LookUp(dir, name) => match world.look_up(dirs[*dir], name) {
            Ok(ino) => {
                let attr = world.attr(ino);
                format!("{:?} {}", attr.kind, attr.nlink)
            }
            Err(errno) => format!("{errno:?}"),
        },
    }
}

/// Describes the two directories and their contents as text.
fn picture(world: &mut World, dirs: &[InodeId; 2]) -> Vec<String> {
    let mut all = Vec::new();
    for dir in dirs {
        let attr = world.whole_attr(*dir);
        all.push(format!("{:o} {} names, {} links", attr.mode, attr.size, attr.nlink));
        for name in world.names(*dir) {
            let ino = world.look_up(*dir, &name).unwrap();
            let attr = world.attr(ino);
            all.push(format!("{name}: {:?} {} {:o}", attr.kind, attr.nlink, attr.mode));
        }
    }
    all
}

fn run(seed: u64, operations: u64, trouble: u64, crashes: u64) {
    let mut worlds = [World::splitting(5, seed, FEW / 2), World::new(5, seed)];
    let dirs = [0, 1].map(|n: usize| [0, 1].map(|d| worlds[n].mkdir(&ROOT, InodeId::ROOT, &format!("d{d}"), 0o755)));
    let mut rng = super::super::world::Rng(seed ^ 77);
    (worlds[0].trouble, worlds[0].crashes) = (trouble, crashes);
    for n in 0..operations {
        let op = choose(&mut rng);
        let [seen, expected] = [0, 1].map(|n: usize| carry_out(&mut worlds[n], &dirs[n], &op));
        assert_eq!(seen, expected, "seed {seed}, operation {n}: {op:?}");
        for _ in 0..rng.roll(4) {
            worlds[0].happen();
        }
    }
    (worlds[0].trouble, worlds[0].crashes) = (0, 0);
    worlds.iter_mut().for_each(World::settle);
    let [seen, expected] = [0, 1].map(|n: usize| picture(&mut worlds[n], &dirs[n]));
    assert_eq!(seen, expected, "seed {seed}");
    worlds[0].check();
    worlds[0].check_tree();
    for dir in dirs[0] {
        for name in worlds[0].names(dir) {
            let removed = worlds[0].remove_file(&ROOT, dir, &name);
            if removed == Err(Errno::IsDirectory) {
                worlds[0].remove_dir(dir, &name).unwrap();
            }
        }
    }
    for d in ["d0", "d1"] {
        worlds[0].remove_dir(InodeId::ROOT, d).unwrap();
    }
    worlds[0].settle();
    for _ in 0..50 {
        worlds[0].happen();
    }
    worlds[0].check_tree();
    let left: usize = (0..5).map(|n| worlds[0].rows(forebay_types::ShardId(n)).all(b'I').len()).sum();
    assert_eq!(left, 1, "seed {seed}: only the root is left");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 20, ..ProptestConfig::default() })]

    #[test]
    fn splitting_is_transparent(seed: u64, operations in 60_u64..300) {
        run(seed, operations, 0, 0);
    }

    #[test]
    fn splitting_is_transparent_under_faults(seed: u64, operations in 60_u64..300) {
        run(seed, operations, 6, 15);
    }
}
