//! Cuts the power after every step of a history, with each unflushed write lost, torn or kept.

use crate::world::{Image, World, key, put};
use crate::{ChunkKey, ChunkPut, Input};

/// Chunk size in blocks; four such chunks fill a segment.
const QUARTER: usize = 60;
/// Up to this many unflushed writes, every combination of outcomes is tried.
const ALL_OF: usize = 3;

enum Move {
    Put {
        n: u64,
        version: u8,
        blocks: usize,
    },
    Delete(Vec<u64>),
    /// Complete all I/O in flight, one at a time.
    Rest,
}

/// Keys of one class, so that their records are adjacent on the device.
fn one_class(n: u64) -> ChunkKey {
    key(3 * n)
}

/// A drive with so little free space that it needs cleaning.
fn nearly_full() -> Image {
    let mut world = World::new();
    for n in 0..44 {
        world.put(put(one_class(n), 0, QUARTER));
        world.drain();
    }
    world.image()
}

/// A history that puts, replaces, deletes and cleans chunks, and reuses the freed space.
fn history() -> Vec<Move> {
    let small = |n, version| Move::Put { n, version, blocks: 1 + n as usize % 3 };
    let mut moves = vec![small(100, 0), small(101, 0), Move::Rest, small(100, 1), Move::Delete(vec![101]), Move::Rest];
    for round in 0..5 {
        let first = 4 * round;
        // One is left, for the cleaner.
        moves.extend([Move::Delete((first + 1..first + 4).collect()), Move::Rest]);
        for n in 0..3 {
            moves.extend([Move::Put { n: 200 + first + n, version: 0, blocks: QUARTER }, Move::Rest]);
        }
    }
    moves
}

/// Plays the history for a given number of steps, and returns whether it finished earlier. `order` selects the order in
/// which I/O completes.
fn play(world: &mut World, most: usize, order: usize) -> bool {
    let mut happened = 0;
    let mut is_over = || {
        happened += 1;
        happened >= most
    };
    for next in history() {
        match next {
            Move::Put { n, version, blocks } => {
                world.put(put(one_class(n), version, blocks));
            }
            Move::Delete(gone) => {
                world.delete(gone.into_iter().map(one_class).collect());
            }
            Move::Rest => {
                while world.advance(order) {
                    if is_over() {
                        return false;
                    }
                }
                continue;
            }
        }
        if is_over() {
            return false;
        }
    }
    true
}

/// Outcomes for a set of writes: 0 is lost, 1 is torn, 2 is kept. Returns every combination for a few writes; for more,
/// varies one write at a time against the rest.
fn fates(writes: usize) -> Vec<Vec<u8>> {
    if writes <= ALL_OF {
        let digit = |n: usize, at: usize| (n / 3_usize.pow(at as u32) % 3) as u8;
        return (0..3_usize.pow(writes as u32)).map(|n| (0..writes).map(|at| digit(n, at)).collect()).collect();
    }
    let others = [0, 2].into_iter().flat_map(|others| (0..writes).map(move |at| (others, at)));
    let one_apart = |(others, at)| {
        [0, 1, 2].map(|fate| (0..writes).map(|write| if write == at { fate } else { others }).collect::<Vec<u8>>())
    };
    others.flat_map(one_apart).collect()
}

fn kept(fate: u8, bytes: usize) -> usize {
    match fate {
        0 => 0,
        1 => bytes / 1024 * 512,
        _ => bytes,
    }
}

#[test]
fn the_history_has_it_all() {
    let mut world = World::of(nearly_full());
    let generations =
        |world: &World| -> Vec<u64> { world.core.space.segments.iter().map(|segment| segment.generation).collect() };
    let before = generations(&world);
    assert!(play(&mut world, usize::MAX, 0));
    let stats = world.core.stats();
    assert!(stats.cleaned_bytes > 0 && stats.flushes > 0, "{stats:?}");
    let again = generations(&world).into_iter().zip(before).filter(|(now, before)| *before > 0 && *now > *before);
    assert!(again.count() > 0, "no segment is used again");
    assert_eq!(world.refused, []);
}

#[test]
fn power_may_fail_at_any_moment() {
    let full = nearly_full();
    let mut crashes = 0;
    for order in [0, 1] {
        for most in 1.. {
            let mut world = World::of(full.clone());
            let is_over = play(&mut world, most, order);
            for fates in fates(world.unflushed()) {
                let mut world = World::of(full.clone());
                play(&mut world, most, order);
                let mut fates = fates.into_iter();
                let next = world.lose_power(|bytes| kept(fates.next().unwrap_or(0), bytes));
                crashes += 1;
                if crashes % 4 == 0 {
                    // Cut the power again while recovery's own writes are in flight.
                    next.lose_power(|bytes| kept((crashes / 4 % 3) as u8, bytes)).drain();
                }
            }
            if is_over {
                break;
            }
        }
    }
    println!("{crashes} times");
}

#[test]
fn power_may_fail_while_free_segments_are_discarded_and_reused() {
    let mut discards = 0;
    for most in 1..200 {
        let mut world = World::new();
        world.step(Input::EnableDiscard);
        let mut steps = 0..most;
        'history: for round in 0..16 {
            world.delete((0..5).map(one_class).collect());
            (0..5).for_each(|n| _ = world.put(put(one_class(n), round, QUARTER)));
            while world.advance(most) {
                discards += world.discarding.len();
                if steps.next().is_none() {
                    break 'history;
                }
            }
        }
        world.crash(most as u64).drain();
    }
    assert!(discards > 0);
}

#[test]
fn compaction_can_write_to_a_full_drive_which_can_then_be_emptied_and_filled_again() {
    let mut world = World::new();
    let fill = |world: &mut World, first: u64, uses_reserve: bool| {
        let fits = |n: &u64| {
            world.put(ChunkPut { uses_reserve, ..put(one_class(*n), 0, QUARTER) });
            world.drain();
            world.refused.pop().is_none()
        };
        (first..).take_while(fits).count() as u64
    };
    let plain = fill(&mut world, 0, false);
    assert_eq!(fill(&mut world, plain, true), 4);
    for n in (0..plain + 4).step_by(2) {
        world.delete(vec![one_class(n)]);
        world.drain();
    }
    assert_eq!(world.refused, []);
    assert!(fill(&mut world, 1000, false) >= plain / 2 - 6);
    world.check();
}
