use super::*;

#[test]
fn requests_without_a_reply_have_no_id() {
    let request = |opcode: Opcode| {
        let mut bytes = vec![0; 40];
        bytes[4..8].copy_from_slice(&opcode.raw().to_ne_bytes());
        bytes[8..16].copy_from_slice(&77u64.to_ne_bytes());
        bytes
    };
    for opcode in [Opcode::Forget, Opcode::BatchForget, Opcode::Interrupt, Opcode::NotifyReply] {
        assert_eq!(wants_answer(&request(opcode)), None);
    }
    for opcode in [Opcode::Lookup, Opcode::Init, Opcode::Destroy, Opcode::Unknown(999)] {
        assert_eq!(wants_answer(&request(opcode)), Some(77));
    }
    assert_eq!(wants_answer(&[0; 12]), None);
}

/// Records the number of slices in each write call, and all bytes written.
#[derive(Default)]
struct Calls {
    parts: Vec<usize>,
    bytes: Vec<u8>,
}

impl Write for &mut Calls {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.parts.push(parts.len());
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Ok(parts.iter().map(|part| part.len()).sum())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn reply_is_one_write_for_any_number_of_pieces() {
    for (pieces, parts) in [(0, 1), (1, 2), (MOST_PIECES, MOST_PIECES + 1), (5000, 2)] {
        let data: Vec<Bytes> = (0..pieces).map(|n| Bytes::from(vec![n as u8; 3])).collect();
        let (mut calls, all) = (Calls::default(), data.concat());
        write(&mut calls, &Encoded { head: vec![9; 16], data }).unwrap();
        assert_eq!((calls.parts, calls.bytes), (vec![parts], [vec![9; 16], all].concat()));
    }
}
