use super::*;

/// The numbers of files in the shares of these (group, bytes, encoded) files, and whether the task is small.
fn pack(files: impl IntoIterator<Item = (u16, u64, usize)>) -> (Vec<usize>, bool) {
    let mut packer = SharePacker::default();
    let push = |(group, bytes, encoded)| packer.push(group, bytes, encoded, group);
    let mut shares: Vec<Vec<u16>> = files.into_iter().filter_map(push).collect();
    shares.extend(std::iter::from_fn(|| packer.take()));
    assert!(shares.iter().all(|share| share.iter().all(|group| *group == share[0])));
    (shares.iter().map(Vec::len).collect(), packer.is_small())
}

#[test]
fn shares_are_bounded_by_files_data_and_description() {
    assert_eq!(pack([]), (vec![], true));
    assert_eq!(pack(vec![(0, 1, 1); FILES_MAX]), (vec![FILES_MAX], true));
    assert_eq!(pack(vec![(0, 1, 1); 2 * FILES_MAX + 1]), (vec![FILES_MAX, FILES_MAX, 1], false));
    assert_eq!(pack(vec![(0, BYTES_MAX / 2, 1); 5]), (vec![2, 2, 1], false));
    assert_eq!(pack(vec![(0, 1, ENCODED_MAX / 3); 4]), (vec![3, 1], false));
}

#[test]
fn oversized_file_is_a_share_of_its_own() {
    assert_eq!(pack([(0, u64::MAX, 1)]), (vec![1], true));
    assert_eq!(pack([(0, 1, 1), (0, u64::MAX, 1), (0, 1, 1)]), (vec![1, 1, 1], false));
}

#[test]
fn groups_are_not_mixed() {
    assert_eq!(pack([(1, 1, 1), (2, 1, 1), (1, 1, 1)]), (vec![2, 1], true));
}

#[test]
fn pieces_cover_the_range_exactly() {
    let pieces: Vec<_> = cut(ByteRange::new(7, 2 * BYTES_MAX + 1)).collect();
    let expected = [(7, BYTES_MAX), (7 + BYTES_MAX, BYTES_MAX), (7 + 2 * BYTES_MAX, 1)];
    assert_eq!(pieces, expected.map(|(offset, len)| ByteRange::new(offset, len)));
}

fn hosts() -> impl Iterator<Item = HostId> {
    (1..=3).map(HostId)
}

#[test]
fn shares_go_to_the_least_busy_host() {
    let mut loads = HostLoads::new(5);
    let mut given: Vec<u32> = (0..6).map(|_| loads.assign(0, hosts()).unwrap().0).collect();
    given.sort_unstable();
    assert_eq!(given, [1, 1, 2, 2, 3, 3]);
    for _ in 0..3 {
        loads.release(0, HostId(2), false);
        assert_eq!(loads.assign(0, hosts()), Some(HostId(2)));
    }
    assert_eq!(loads.assign(0, std::iter::empty()), None);
}

#[test]
fn host_that_lost_a_share_is_the_last_choice_for_a_while() {
    let mut loads = HostLoads::new(0);
    let lost = loads.assign(0, hosts()).unwrap();
    loads.release(0, lost, true);
    assert!((0..10).all(|_| loads.assign(AVOID_MS - 1, hosts()) != Some(lost)));
    assert_eq!(loads.assign(1, [lost].into_iter()), Some(lost));
    assert_eq!(loads.assign(AVOID_MS, hosts()), Some(lost));
}
