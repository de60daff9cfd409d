use crate::record::{BLOCK, Record, RecordKind};
use crate::world::{World, content, key, latest, put, recover, same_with_rows};
use crate::{ChunkKey, IndexRow};

/// Several full segments of one class, with four chunks each, some of them dead, cleanly closed.
fn filled() -> World {
    let mut world = World::new();
    for n in 0..24 {
        world.put(put(key(3 * n), 0, 60));
        world.drain();
    }
    world.delete((0..6).map(|n| key(6 * n)).collect());
    world.put(put(key(9), 1, 3));
    world.drain();
    world.shut_down();
    world
}

/// Where the header block of a chunk is on the medium; of several the first.
fn header_of(world: &mut World, wanted: ChunkKey) -> usize {
    let is_it = |block: &[u8]| match Record::decode(block).map(|record| record.kind) {
        Ok(RecordKind::Chunk(chunk)) => chunk.key == wanted,
        _ => false,
    };
    world.medium().chunks(BLOCK).position(is_it).unwrap() * BLOCK
}

#[test]
fn segment_with_a_row_needs_two_reads() {
    let mut world = filled();
    let rows = latest(&world.rows);
    assert_eq!(rows.len(), 5, "one segment is being filled still");
    same_with_rows(world.medium(), &rows);
    let (with, without) = (recover(world.medium(), Some(&rows)).1, recover(world.medium(), None).1);
    // A scan reads four headers and the ten blocks after the last record; a row is compared with one header.
    assert_eq!(without - with, 13 * rows.len() * BLOCK);
}

#[test]
fn only_lost_rows_are_rebuilt() {
    let mut world = filled();
    let mut rows = latest(&world.rows);
    let lost = rows.pop_first().unwrap();
    let given: Vec<IndexRow> = recover(world.medium(), Some(&rows)).0.rows().collect();
    let is_new = |row: &&IndexRow| !rows.contains_key(&row.segment);
    assert_eq!(given.iter().filter(is_new).count(), given.len());
    let again = given.iter().find(|row| row.segment == lost.0).unwrap();
    same_with_rows(world.medium(), &latest(std::slice::from_ref(again)));
    // Since it was written more has become durable, which a row says too.
    assert_eq!(
        (&again.bytes[..9], &again.bytes[17..again.bytes.len() - 4]),
        (&lost.1[..9], &lost.1[17..lost.1.len() - 4])
    );
}

#[test]
fn corrupt_or_truncated_row_is_rejected() {
    let mut world = filled();
    let good = latest(&world.rows);
    for at in 0..good.values().map(Vec::len).max().unwrap() {
        let mut bad = good.clone();
        for (n, row) in bad.values_mut().enumerate() {
            match n % 2 {
                0 => row[at] ^= 1 << (at % 8),
                _ => row.truncate(at),
            }
        }
        let read = recover(world.medium(), Some(&bad)).1;
        assert_eq!(read, recover(world.medium(), None).1, "a row damaged at {at} was accepted");
    }
}

/// The drive is an older copy, while the store continued with the original.
#[test]
fn rows_newer_than_the_drive_are_harmless() {
    let mut world = World::new();
    let mut copies = Vec::new();
    for n in 0..120 {
        world.put(put(key(3 * (n % 50)), (n / 50) as u8, 40 + (n % 5) as usize));
        world.drain();
        if n % 15 == 7 {
            copies.push(world.medium().clone());
        }
    }
    let rows = latest(&world.rows);
    assert!(world.rows.len() > rows.len(), "no segment was used again");
    copies.iter().for_each(|medium| same_with_rows(medium, &rows));
}

/// Two clones of a drive diverged and gave the same sequence numbers to different records.
#[test]
fn rows_of_a_cloned_drive_are_rejected() {
    let fill = |version| {
        let mut world = World::new();
        for n in 0..24 {
            world.put(put(key(3 * n), version, 60));
            world.drain();
        }
        world
    };
    let (mut one, other) = (fill(0), fill(1));
    assert_eq!((one.rows.len(), other.rows.len()), (5, 5));
    same_with_rows(one.medium(), &latest(&other.rows));
}

#[test]
fn reads_find_corruption_behind_a_row() {
    let mut world = filled();
    let at = header_of(&mut world, key(3));
    world.medium()[at + 50] ^= 1;
    let rows = latest(&world.rows);
    let (core, report) = recover(world.medium(), Some(&rows)).0.start(9, &mut Vec::new());
    assert!(report.corrupt.is_empty() && core.info(key(3)).is_some(), "it has not been read yet");
    world.core = core;
    assert_eq!(world.get(key(3)), Some(Err(())));
    assert!(world.core.is_damaged(key(3)));
    assert_eq!(world.get(key(15)), Some(Ok(content(key(15), 0, 60))));
}

#[test]
fn every_start_says_what_a_scan_finds_missing() {
    let mut world = filled();
    let at = header_of(&mut world, key(3));
    world.medium()[at + 50] ^= 1;
    let first = recover(world.medium(), None).0;
    let rows: Vec<IndexRow> = first.rows().collect();
    assert_eq!((first.report().corrupt.len(), rows.len()), (1, 5), "all full ones but the damaged");
    assert_eq!(recover(world.medium(), Some(&latest(&rows))).0.report(), first.report());
}

#[test]
fn a_row_has_the_bytes_of_version_one() {
    let mut world = World::new();
    for n in 0..5 {
        world.put(put(key(3 * n), 0, 60));
        world.drain();
    }
    let row = world.rows[0].bytes.clone();
    assert_eq!(row.len(), 37 + 4 * 49 + 4);
    // Version and generation: the first number of the first start.
    assert_eq!(row[..9], [1, 1, 0, 0, 0, 0, 1, 0, 0]);
    // The first entry: a chunk of 60 blocks, 4+2, after the segment's header, of map 1.
    let (stripe, index) = key(0);
    let want = [&[1], stripe.to_bytes().as_slice(), &[index, 60, 4, 2, 0, 0x20, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]].concat();
    assert_eq!(row[37..37 + want.len()], want);
    assert_eq!(row[37 + 41..37 + 49], [2, 0, 0, 0, 0, 1, 0, 0]);
}
