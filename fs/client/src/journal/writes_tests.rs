use forebay_direct::Journal;

use super::*;

#[test]
fn checksums_are_reused_only_for_whole_blocks_of_the_recorded_memory() {
    const BLOCK: u64 = BLOCK_BYTES as u64;
    let (recorder, mut writes) = (Recorder::default(), JournaledWrites::default());
    recorder.start(Journal::create(8 << 20, 0).unwrap());
    let mut write = |offset: u64, len: u64| {
        let mut data = Bytes::from_iter((0..len).map(|n| ((n + offset) % 251) as u8));
        let (drop_privileges, appends, has_range_lease, request, at, padding) = Default::default();
        let entry =
            WriteEntry { ino: InodeId(1), offset, at, drop_privileges, appends, has_range_lease, padding, request };
        writes.add(&recorder, entry, &mut data);
        data
    };
    let (first, second, odd) = (write(0, 9 * BLOCK), write(9 * BLOCK, BLOCK), write(10 * BLOCK, BLOCK + 1));
    let (replaced, _) = (write(20 * BLOCK, BLOCK), write(20 * BLOCK, BLOCK));
    let pieces = [first.slice(BLOCK_BYTES..), second];
    assert_eq!(writes.block_crcs(BLOCK, &pieces), Some(crc::block_crcs(&pieces.concat())));
    let others = [(0, first.slice(..1)), (1, first.slice(1..=BLOCK_BYTES)), (10 * BLOCK, odd), (20 * BLOCK, replaced)];
    for (offset, piece) in others {
        assert_eq!(writes.block_crcs(offset, &[piece]), None, "at {offset}");
    }
    // The reader checks each record against one checksum of all its data.
    assert_eq!(crate::journal::read(recorder.journal().unwrap().file()).unwrap().len(), 4);
}
