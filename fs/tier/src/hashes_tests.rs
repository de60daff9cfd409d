use forebay_types::TierId;

use super::*;

const MIB: usize = 1 << 20;

fn data(len: usize) -> Vec<u8> {
    let mut data = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut data);
    data
}

fn hashes_of(data: &[u8], range: ByteRange) -> Hashes {
    let mut digest = BlockDigest::new(range);
    data[range.offset as usize..range.end() as usize].chunks(700_001).for_each(|piece| digest.update(piece));
    digest.finish()
}

fn object(size: u64, offset: usize) -> ObjectRef {
    ObjectRef { tier: TierId(1), key: "k".into(), etag: "e".into(), object_bytes: size, offset: offset as u64 }
}

#[test]
fn blocks_of_every_size_add_up_to_the_blake3_and_notice_a_wrong_byte() {
    for len in [0, 1, MIB, MIB + 1, 2 * MIB, 3 * MIB, 5 * MIB + 7] {
        let (mut data, all) = (data(len), ByteRange::new(0, len as u64));
        let mut hashes = hashes_of(&data, all);
        for _ in 0..4 {
            assert_eq!(hashes.blake3(), blake3::hash(&data).to_hex().as_str(), "{len}");
            assert_eq!(Hashes::decode(all.len, &hashes.blake3(), &hashes.blocks_text()).as_ref(), Some(&hashes));
            for (block, _) in hashes.blocks_of(all) {
                let bytes = block.offset as usize..block.end() as usize;
                assert_eq!(hashes.cover(ByteRange::new(block.end() - 1, 1)), block);
                assert!(hashes.matches(block.offset, &data[bytes.clone()]));
                assert!(!hashes.matches(block.offset, &data[bytes.start..bytes.end - 1]));
                let is_divisible = hashes.block_bytes() > BLOCK_MIN_BYTES;
                assert!(!is_divisible || hashes.includes(&hashes_of(&data, block)), "{len} {block:?}");
                data[bytes.end - 1] ^= 1;
                assert!(!hashes.matches(0, &data) && !hashes.includes(&hashes_of(&data, block)));
                data[bytes.end - 1] ^= 1;
            }
            hashes = hashes.coarser();
        }
    }
}

#[test]
fn blocks_that_contradict_the_whole_hash_are_left_out() {
    let size = 3 * MIB as u64;
    let [right, wrong] = [data(3 * MIB), vec![0; 3 * MIB]].map(|data| hashes_of(&data, ByteRange::new(0, size)));
    for blocks in ["", "not Base64", &wrong.blocks_text()] {
        assert_eq!(Hashes::decode(size, &right.blake3(), blocks), Some(right.coarser().coarser()));
    }
    assert_eq!(Hashes::decode(size, "00ff", &right.blocks_text()), None);
}

#[test]
fn parts_in_any_order_give_the_hashes_once_none_is_missing() {
    let data = data(7 * MIB + 5);
    let size = data.len() as u64;
    let part = |from: usize, to: usize| Seen::of_part(&object(size, from), &data[from..to]);
    let mut seen = part(3 * MIB, data.len());
    seen.add(part(1, 3 * MIB));
    seen.add(Seen::of_part(&ObjectRef { etag: "other".into(), ..object(size, 0) }, &data[..MIB]));
    assert_eq!(seen.finish(), None);
    seen.add(serde_json::from_str(&serde_json::to_string(&part(0, MIB + 9)).unwrap()).unwrap());
    assert_eq!(seen.finish(), Some(hashes_of(&data, ByteRange::new(0, size))));
}

#[test]
fn the_hashes_of_a_huge_object_fit_an_attribute() {
    for count in [1025u64, 4096, 10_003] {
        let size = count * BLOCK_MIN_BYTES - 3;
        let parts: Vec<PartHash> = (0..count).map(|index| blake3::hash(&index.to_le_bytes()).into()).collect();
        let mut seen = Seen::new(&object(size, 0));
        for index in (0..count).map(|n| n * 7919 % count) {
            seen.insert(index * BLOCK_MIN_BYTES + BLOCK_MIN_BYTES / 2, parts[index as usize]);
        }
        let hashes = seen.finish().unwrap();
        assert_eq!(merge(&hashes.blocks, true), merge(&parts, true));
        assert!(seen.nodes.len() <= BLOCKS_MAX && hashes.blocks_text().len() <= TEXT_MAX_BYTES);
        assert_eq!(Hashes::of_parts(size, parts), Some(hashes));
    }
    assert!(forebay_types::limits::FILE_SIZE_MAX.div_ceil(block_bytes(forebay_types::limits::FILE_SIZE_MAX)) <= 1024);
}
