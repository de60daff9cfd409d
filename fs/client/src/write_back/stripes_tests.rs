use bytes::Bytes;

use super::*;

fn run(at: u64, pieces: &[usize]) -> Run {
    Run { file_offset: at, pieces: pieces.iter().map(|len| Bytes::from(vec![at as u8; *len])).collect() }
}

#[test]
fn split_cuts_within_a_piece_and_keeps_file_offsets() {
    let (now, later) = split(vec![run(0, &[10]), run(100, &[5, 5]), run(200, &[3])], 17);
    let shape = |runs: &[Run]| runs.iter().map(|r| (r.file_offset, r.len())).collect::<Vec<_>>();
    assert_eq!(shape(&now), [(0, 10), (100, 7)]);
    assert_eq!(shape(&later), [(107, 3), (200, 3)]);
    let (now, later) = split(vec![run(0, &[4])], 4);
    assert_eq!((shape(&now), shape(&later)), (vec![(0, 4)], vec![]));
}
