use super::*;

fn split(body: &str, piece_bytes: usize) -> String {
    let (mut splitter, mut out) = (Splitter::default(), VecDeque::new());
    body.as_bytes().chunks(piece_bytes).for_each(|piece| splitter.feed(Bytes::copy_from_slice(piece), &mut out));
    String::from_utf8(out.into_iter().flatten().collect()).unwrap()
}

#[test]
fn each_piece_becomes_a_chunk() {
    let body = "3\r\na\nc\r\n1\r\nd\r\n0\r\nsum:1\r\n\r\n";
    assert_eq!(split(body, 100), body);
    assert_eq!(split(body, 5), "2\r\na\n\r\n1\r\nc\r\n1\r\nd\r\n0\r\nsum:1\r\n\r\n");
    assert_eq!(split(body, 1), "1\r\na\r\n1\r\n\n\r\n1\r\nc\r\n1\r\nd\r\n0\r\nsum:1\r\n\r\n");
    assert_eq!(split("140000000\r\nab", 100), "2\r\nab");
}

#[test]
fn other_bodies_stay_as_they_are() {
    for body in ["0\r\n\r\n", "1\r\nab\r\n0\r\n", "+2\r\nab", "2\nab", "2;chunk-signature=0123456789\r\nab\r\n"] {
        assert_eq!([split(body, 1), split(body, 100)], [body; 2]);
    }
}
