use super::*;

fn key(byte: u8) -> DataKey {
    DataKey([byte; KEY_BYTES])
}

#[test]
fn any_range_of_a_stripe_decrypts_alone() {
    let (plain, cipher) = ((0..=255).collect::<Vec<u8>>(), key(1).stripe_cipher(StripeId(7)));
    let mut stored = plain.clone();
    cipher.apply(0, &mut stored);
    assert_ne!(stored, plain);
    for (start, end) in (0..50).flat_map(|start| (start..100).map(move |end| (start, end))) {
        let mut part = stored[start..end].to_vec();
        cipher.apply(start as u64, &mut part);
        assert_eq!(part, plain[start..end]);
    }
}

#[test]
fn a_block_needs_its_key_its_name_and_its_index() {
    let mut stored = b"some data".to_vec();
    let tag = key(1).object_cipher("a.2").encrypt(3, &mut stored);
    stored.extend(tag);
    let read =
        |key: DataKey, name, index| key.object_cipher(name).decrypt(index, &mut stored.clone()).map(<[_]>::to_vec);
    assert_eq!(read(key(1), "a.2", 3).unwrap(), b"some data");
    assert_eq!([read(key(2), "a.2", 3), read(key(1), "b.2", 3), read(key(1), "a.2", 4)], [None, None, None]);
}

#[test]
fn a_wrapped_secret_needs_its_key() {
    for len in [1, 7, 8, 9, 32, 3000] {
        let wrapped = wrap(&[1; KEY_BYTES], &vec![5; len]);
        assert_eq!(unwrap(&[1; KEY_BYTES], &wrapped), Some(vec![5; len]));
        assert_eq!([unwrap(&[2; KEY_BYTES], &wrapped), unwrap(&[1; KEY_BYTES], &wrapped[1..])], [None, None]);
    }
    assert_eq!(unwrap(&[1; KEY_BYTES], &[]), None);
}

/// Stored data depends on these values.
#[test]
fn the_format_does_not_change() {
    let (mut stripe, mut block) = ([0; 20], [0; 4]);
    key(1).stripe_cipher(StripeId(7)).apply(4100, &mut stripe);
    let tag = key(1).object_cipher("a.2").encrypt(3, &mut block);
    let secret = wrap(&key(1).secrets_key(), b"secret");
    let found = [key(1).id(), to_hex(&stripe), to_hex(&block) + &to_hex(&tag), key(1).hash(b"data"), to_hex(&secret)];
    assert_eq!(
        found,
        [
            "ff94b8bdf83334fded53f5bef5a4d6b3",
            "3920330b549664f551049e63b2fdc02ec1a63b6f",
            "26fb7b65643004ec9380683ee51a7c9aceafd91d",
            "462c90f9237c869ce0ea1eb5fa978214631248e948e058bf7e6c005522b08e98",
            "022f1bfef5124285e8dffb4fe04bfff9"
        ]
    );
}
