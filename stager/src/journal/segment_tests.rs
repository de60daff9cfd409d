use forebay_golden::check_mutations;

use super::*;

#[test]
fn mutated_segments_do_no_harm() {
    let changes = Changes::from([(b"kept".to_vec(), Some(vec![7; 40])), (b"deleted".to_vec(), None)]);
    let (_, segment) = encode(1, 0, &changes).unwrap().remove(0);
    let accepts = |bytes: &[u8]| decode(bytes, &mut Changes::new()).is_ok();
    check_mutations(&[&segment], &accepts);
    // The frame's checksum keeps most damage from the entries.
    let entries = zstd::decode_all(&segment[1..]).unwrap();
    check_mutations(&[&entries], &|entries| accepts(&[vec![VERSION], zstd::encode_all(entries, 1).unwrap()].concat()));
}
