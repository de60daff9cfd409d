use super::*;

#[test]
fn a_byte_order_mark_names_the_encoding() {
    let (plain, marked) = ("café \u{fffd}\r\n", "\u{feff}café \u{fffd}\r\n");
    let wide = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    for bytes in [Vec::from(plain), marked.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
        assert_eq!(text(&bytes).as_deref(), Ok(plain));
    }
}

#[test]
fn nothing_is_decoded_lossily() {
    assert_eq!(text(b"a\ncaf\xe9\n"), Err(NotText { line: 2, column: 4 }), "Latin-1");
    assert_eq!(text(b"a\0b\0"), Err(NotText { line: 1, column: 2 }), "UTF-16 without a mark");
    assert_eq!(text(b"\xff\xfea\0b"), Err(NotText { line: 1, column: 2 }), "UTF-16 that is cut");
}
