use proptest::prelude::*;

use super::*;

#[test]
fn interleaved_records_take_one_entry_per_writer() {
    let (mut taken, mut entries) = (TakenBytes::default(), [(); 64].map(|()| Entries::default()));
    for record in 0..1000 {
        for (rank, entries) in (0..).zip(&mut entries) {
            let range = ByteRange::new((record * 64 + rank) * 47_008, 47_008);
            assert_eq!(taken.take(range, Some(64 * 47_008), (SessionId(rank), entries)), range);
        }
    }
    assert!(entries.iter().all(|entries| entries.len() == 1));
    assert_eq!(taken.others(ByteRange::new(64 * 47_008 - 1, 2), SessionId(99)), [SessionId(0), SessionId(63)]);
    assert_eq!(taken.others(ByteRange::new(64_000 * 47_008, u64::MAX), SessionId(99)), []);
}

#[test]
fn only_equal_records_with_gaps_have_a_stride() {
    let stride = |ranges: &[(u64, u64)]| {
        stride_of(&ranges.iter().map(|(offset, len)| ByteRange::new(*offset, *len)).collect::<Vec<_>>())
    };
    assert_eq!(stride(&[(5, 2), (15, 2), (25, 2)]), Some(10));
    for ranges in
        [&[(5, 2)][..], &[(5, 2), (7, 2)], &[(5, 2), (15, 3)], &[(15, 2), (5, 2)], &[(5, 2), (15, 2), (26, 2)]]
    {
        assert_eq!(stride(ranges), None, "{ranges:?}");
    }
}

proptest! {
    /// Strides of up to 30 also exceed the limit on their number.
    #[test]
    fn agrees_with_a_map_of_single_bytes(
        steps in prop::collection::vec((0..3usize, 0..100u64, 1..6u64, 1..25u64, 0..6u64), 1..50),
    ) {
        let (mut taken, mut entries) = (TakenBytes::default(), [(); 3].map(|()| Entries::default()));
        let mut owners: BTreeMap<u64, SessionId> = BTreeMap::new();
        for (index, start, len, gap, count) in steps {
            let session = SessionId(index as u64);
            if count == 0 {
                taken.remove(std::mem::take(&mut entries[index]));
                owners.retain(|_, owner| *owner != session);
            }
            for offset in (0..count).map(|record| start + record * (len + gap)) {
                let is_free = |byte: &u64| owners.get(byte).is_none_or(|owner| *owner == session);
                let free = (offset..offset + len).take_while(is_free).count() as u64;
                let stride = (count > 1).then_some(len + gap);
                let got = taken.take(ByteRange::new(offset, len), stride, (session, &mut entries[index]));
                prop_assert_eq!(got, ByteRange::new(offset, free));
                owners.extend((offset..got.end()).map(|byte| (byte, session)));
            }
            for (offset, len) in (0..260).flat_map(|offset| [(offset, 1), (offset, gap)]) {
                let mut expected: Vec<SessionId> = owners.range(offset..offset + len).map(|(_, owner)| *owner).collect();
                expected.sort_unstable();
                expected.dedup();
                prop_assert_eq!(taken.others(ByteRange::new(offset, len), SessionId(9)), expected);
            }
        }
    }
}
