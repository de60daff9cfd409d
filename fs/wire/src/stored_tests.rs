use proptest::prelude::*;

use super::*;

fn list(entries: &[(Tag, &'static [u8])]) -> Extensions {
    let mut extensions = Extensions::default();
    entries.iter().for_each(|(tag, value)| extensions.set(*tag, Bytes::from_static(value)));
    extensions
}

#[test]
fn an_empty_list_takes_no_bytes() {
    assert_eq!(encode(7, &300_u32, &Extensions::default()), [7, 0xac, 0x02]);
    assert_eq!(decode(7, &[7, 0xac, 0x02]), Ok((300_u32, Extensions::default())));
}

#[test]
fn extensions_follow_the_body_in_order_of_tag() {
    let extensions = list(&[(Tag::optional(64), b"old"), (Tag::required(1), b""), (Tag::optional(64), b"ab")]);
    let record = encode(7, &5_u8, &extensions);
    assert_eq!(record, [7, 5, 3, 0, 0x80, 0x01, 2, b'a', b'b']);
    assert_eq!(decode_body(&record[1..]), Ok((5_u8, extensions)));
}

#[test]
fn unknown_tags_are_kept_unless_required() {
    let optional = list(&[(Tag::optional(9), b"later")]);
    assert_eq!(decode(1, &encode(1, &5_u8, &optional)), Ok((5_u8, optional.clone())));

    let mut both = list(&[(Tag::optional(9), b"later"), (Tag::required(4), b"x")]);
    assert_eq!(decode::<u8>(1, &encode(1, &5_u8, &both)), Err(FormatError::Extension(4)));
    assert_eq!(both.take(Tag::required(4)), Some(Bytes::from_static(b"x")));
    assert_eq!(both.into_unknown(), Ok(optional));
}

#[test]
fn another_version_is_not_reported_as_damage() {
    assert_eq!(decode::<u8>(1, &[2, 5]), Err(FormatError::Version(2)));
}

#[test]
fn damaged_records_are_refused() {
    let (cut_short, zeros, twice, descending) = ([1, 5, 2, 3, 0], [1, 5, 0, 0], [1, 5, 2, 0, 2, 0], [1, 5, 4, 0, 2, 0]);
    for record in [&[][..], &[1], &[1, 5, 2], &cut_short, &zeros, &twice, &descending] {
        assert!(matches!(decode::<u8>(1, record), Err(FormatError::Corrupt(_))), "{record:?}");
    }
}

proptest! {
    #[test]
    fn any_list_survives_encoding(entries: Vec<(u16, bool, Vec<u8>)>) {
        let mut extensions = Extensions::default();
        for (number, required, value) in entries {
            let tag = if required { Tag::required(number.max(1)) } else { Tag::optional(number.max(1)) };
            extensions.set(tag, value.into());
        }
        prop_assert_eq!(decode_body(&encode(1, &9_u64, &extensions)[1..]), Ok((9_u64, extensions)));
    }
}
