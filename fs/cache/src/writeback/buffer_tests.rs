use proptest::prelude::*;

use super::*;

const SIZE: usize = 200;

#[derive(Clone, Debug)]
enum Step {
    Write(usize, Vec<u8>),
    Truncate(usize),
    FailedWriteBack,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (0..SIZE - 50, proptest::collection::vec(any::<u8>(), 0..50)).prop_map(|(at, data)| Step::Write(at, data)),
        1 => (0..SIZE).prop_map(Step::Truncate),
        1 => Just(Step::FailedWriteBack),
    ];
    proptest::collection::vec(step, 0..30)
}

fn check(buffer: &WriteBuffer, model: &[Option<u8>]) {
    assert_eq!(buffer.bytes(), model.iter().flatten().count() as u64);
    let last = model.iter().rposition(Option::is_some).map_or(0, |at| at + 1);
    assert_eq!(buffer.end(), last as u64);
    for from in (0..SIZE).step_by(7) {
        for len in [0, 1, 13, SIZE - from] {
            let len = len.min(SIZE - from);
            let mut out = vec![0xee; len];
            let all = buffer.read(from as u64, &mut out);
            let wanted = &model[from..from + len];
            assert_eq!(all, wanted.iter().all(Option::is_some));
            let expect: Vec<u8> = wanted.iter().map(|byte| byte.unwrap_or(0xee)).collect();
            assert_eq!(out, expect);
            let part = buffer.part(ByteRange::new(from as u64, len as u64));
            let mut whole = vec![0xee; SIZE];
            part.read(0, &mut whole);
            assert_eq!(whole[from..from + len], expect);
            assert_eq!(part.bytes(), wanted.iter().flatten().count() as u64, "nothing beside");
        }
    }
}

proptest! {
    #[test]
    fn buffer_is_a_sparse_array(first in steps(), second in steps()) {
        let mut buffer = WriteBuffer::default();
        let mut model = vec![None; SIZE];
        for step in first.into_iter().chain(second) {
            match step {
                Step::Write(at, data) => {
                    data.iter().enumerate().for_each(|(i, byte)| model[at + i] = Some(*byte));
                    buffer.write(at as u64, data.into());
                }
                Step::Truncate(size) => {
                    model[size..].fill(None);
                    buffer.truncate(size as u64);
                }
                Step::FailedWriteBack => {
                    let taken = std::mem::take(&mut buffer);
                    buffer.write(3, Bytes::from_static(b"newer"));
                    b"newer".iter().enumerate().for_each(|(i, byte)| model[3 + i] = Some(*byte));
                    buffer.restore_unflushed(taken);
                }
            }
            check(&buffer, &model);
        }
    }
}

#[test]
fn write_at_the_maximum_offset() {
    let mut buffer = WriteBuffer::default();
    buffer.write(u64::MAX - 4, Bytes::from_static(b"edge"));
    let mut out = [0; 4];
    assert!(buffer.read(u64::MAX - 4, &mut out));
    assert_eq!(&out, b"edge");
}

/// Without merging, writing back millions of one-byte pieces would stall the client.
#[test]
fn single_byte_writes_are_merged() {
    const BYTES: usize = 1 << 20;
    let byte = |at: usize| (at * 7 % 251) as u8;
    let mut buffer = WriteBuffer::default();
    for at in 0..BYTES {
        buffer.write(at as u64, Bytes::copy_from_slice(&[byte(at)]));
    }
    assert!(buffer.pieces().count() < 2 * BYTES / SMALL_BYTES + 20, "{}", buffer.pieces().count());
    assert!(buffer.memory_bytes() < 2 * BYTES as u64);
    let mut out = vec![0; BYTES];
    assert!(buffer.read(0, &mut out));
    assert!(out.iter().enumerate().all(|(at, found)| *found == byte(at)));
    // Scattered bytes cannot be merged, so their overhead is counted.
    let mut scattered = WriteBuffer::default();
    (0..1000).for_each(|at| scattered.write(at * 10, Bytes::from_static(b"x")));
    assert_eq!((scattered.bytes(), scattered.pieces().count()), (1000, 1000));
    assert!(scattered.memory_bytes() > 100_000);
}

#[test]
fn contiguous_starts_at_first_byte_and_has_no_gap() {
    let mut buffer = WriteBuffer::default();
    buffer.write(10, "abcdef".into());
    buffer.write(20, "ghij".into());
    let end = |from, len| buffer.contiguous(from, len).map(|part| part.end());
    assert_eq!([end(0, 6), end(12, 4), end(16, 4)], [Some(16), Some(16), Some(24)]);
    assert_eq!([end(0, 7), end(21, 4), end(24, 1), end(u64::MAX, 1)], [None; 4]);
}

#[test]
fn holds_fails_after_overwrite_or_truncation() {
    let mut buffer = WriteBuffer::default();
    buffer.write(0, "abcdef".into());
    let snapshot = buffer.part(ByteRange::new(1, 4));
    buffer.write(6, "ghijkl".into());
    buffer.write(2, "c".into());
    assert!(buffer.holds(&snapshot));
    let mut changed = buffer.clone();
    changed.write(4, "E".into());
    buffer.truncate(4);
    assert!(!changed.holds(&snapshot) && !buffer.holds(&snapshot));
}

#[test]
fn halves_end_where_writes_did_until_one_piece_is_left() {
    let (mut buffer, mut ends) = (WriteBuffer::default(), Vec::new());
    for len in [7, 9, 5000, 11, 70_001, 3, 3, 4097, 13, 9000] {
        buffer.write(buffer.end(), vec![1u8; len].into());
        ends.push(buffer.end());
    }
    let (mut left, mut stored) = (vec![buffer], 0);
    while let Some(mut data) = left.pop() {
        let (pieces, bytes) = (data.pieces().count(), data.bytes());
        let first = data.take_first_half();
        if pieces > 1 {
            assert!(ends.contains(&first.end()), "{} is inside a write", first.end());
            left.extend([data, first]);
        } else {
            assert_eq!((first.bytes(), data.end()), (bytes / 2, stored + bytes));
            stored += bytes;
        }
    }
    assert_eq!(Some(&stored), ends.last());
}
