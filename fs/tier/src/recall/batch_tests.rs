use forebay_erasure::StripeLayout;

use super::*;

const KIB: u64 = 1024;

/// The indexes of the files in each stripe.
fn stripes(geometry: Geometry, sizes: &[u64]) -> Vec<Vec<usize>> {
    let mut queue = StripeQueue::new(geometry);
    let mut stripes: Vec<_> = sizes.iter().enumerate().filter_map(|(n, size)| queue.push(*size, n)).collect();
    stripes.extend(std::iter::from_fn(|| queue.take_stripe()));
    stripes
}

/// Returns the number of chunks that the files touch in the client's layout, and the total data capacity of their
/// stripes.
fn chunks_and_bytes(geometry: Geometry, sizes: &[u64]) -> (usize, u64) {
    let (mut chunks, mut bytes) = (0, 0);
    for stripe in stripes(geometry, sizes) {
        let sizes: Vec<usize> = stripe.iter().map(|n| sizes[*n] as usize).collect();
        let (layout, offsets) = StripeLayout::for_several(geometry, &sizes).unwrap();
        let chunk = layout.chunk_bytes as usize;
        let touched = |(at, size): (&u32, &usize)| (*at as usize + size - 1) / chunk - *at as usize / chunk + 1;
        chunks += offsets.iter().zip(&sizes).map(touched).sum::<usize>();
        bytes += u64::from(layout.data_bytes());
    }
    (chunks, bytes)
}

fn scattered(count: u64, least: u64, most: u64) -> Vec<u64> {
    let random = |n: u64| u64::from_le_bytes(blake3::hash(&n.to_le_bytes()).as_bytes()[..8].try_into().unwrap());
    (0..count).map(|n| least + random(n) % (most - least + 1)).collect()
}

#[test]
fn only_files_between_inline_and_one_chunk_share_stripes() {
    let shares = [0, 16 * KIB, 16 * KIB + 1, 256 * KIB, 256 * KIB + 1].map(shares_stripe);
    assert_eq!(shares, [false, false, true, true, false]);
}

#[test]
fn files_of_one_size_stay_in_order() {
    let expected: Vec<Vec<usize>> = (0..100).collect::<Vec<_>>().chunks(8).map(<[usize]>::to_vec).collect();
    assert_eq!(stripes(Geometry { data: 4, parity: 2 }, &[100 * KIB; 100]), expected);
}

#[test]
fn stripes_partition_the_files_within_the_limit() {
    for data in [1, 4, 16] {
        let stripes = stripes(Geometry { data, parity: 2 }, &scattered(300, 16 * KIB + 1, 20 * KIB));
        assert!(stripes.iter().all(|stripe| stripe.len() <= limits::FILES_PER_COMMIT));
        let mut all = stripes.concat();
        all.sort_unstable();
        assert_eq!(all, (0..300).collect::<Vec<_>>());
    }
}

#[test]
fn packing_needs_few_requests_and_wastes_little_space() {
    for data in [2, 4, 8] {
        for (least, most) in [(100, 100), (17, 40), (50, 150), (130, 256), (17, 256)] {
            let sizes = scattered(500, least * KIB, most * KIB);
            let (chunks, bytes) = chunks_and_bytes(Geometry { data, parity: 2 }, &sizes);
            let payload: u64 = sizes.iter().sum();
            let case = format!("{data} data chunks, {least} to {most} KiB");
            assert!(chunks * 10 <= sizes.len() * 12, "{case}: {chunks} chunks for {} files", sizes.len());
            assert!(bytes * 100 <= payload * 110, "{case}: {bytes} bytes for {payload}");
        }
    }
}
