use std::collections::HashSet;
use std::io::{ErrorKind, IoSlice};
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_wire::VERSION;
use forebay_wire::frame::{Kind, Service};

use super::records::{Opener, Sealer};
use super::*;
use crate::frame_io::{Frame, FrameReader, ReadError, SLICES_PER_WRITE, unwritten};
use crate::payload::Payload;

fn ciphers(us: Side) -> Ciphers {
    Ciphers::new(&[1; 32], us)
}

#[test]
fn no_key_stream_is_used_twice_and_keys_are_renewed() {
    let mut streams = HashSet::new();
    for (secret, us, them) in
        [(1, Side::Caller, Side::Host), (1, Side::Host, Side::Caller), (2, Side::Host, Side::Caller)]
    {
        let (mut sending, mut receiving) =
            (Ciphers::new(&[secret; 32], us).sending, Ciphers::new(&[secret; 32], them).receiving);
        for first in [0, RECORDS_PER_KEY - 2, 2 * RECORDS_PER_KEY - 2] {
            (sending.records, receiving.records) = (first, first);
            for _ in 0..4 {
                // The ciphertext of zeros is the key stream.
                let mut data = [0; 16];
                let tag = sending.seal_in_place(&mut data);
                assert!(streams.insert(data));
                assert_eq!((receiving.open_in_place(&mut data, &tag), data), (Ok(()), [0; 16]));
            }
        }
        let mut with_first_key = Ciphers::new(&[secret; 32], them).receiving;
        with_first_key.records = sending.records;
        assert_eq!(with_first_key.open_in_place(&mut [], &sending.seal_in_place(&mut [])), Err(Altered));
    }
}

/// The sealed bytes of a frame for each payload.
fn sealed(payloads: &[Payload], together: usize) -> Vec<Vec<u8>> {
    let mut sealer = Sealer::new(ciphers(Side::Caller).sending);
    let frame = |payload: &Payload| {
        Frame::new(VERSION, Service::Chunk, Kind::Request, 1, Duration::ZERO, vec![7; 99], payload.clone())
    };
    let frames: Vec<Frame> = payloads.iter().map(|payload| frame(payload).unwrap()).collect();
    let write = |batch: &[Frame]| {
        let (mut raw, mut written) = (Vec::new(), 0);
        while written < batch.iter().map(Frame::len).sum() {
            let mut slices = [IoSlice::new(&[]); SLICES_PER_WRITE];
            written += sealer.write(&mut raw, unwritten(batch.iter(), written, &mut slices)).unwrap();
        }
        raw
    };
    frames.chunks(together).map(write).collect()
}

/// The payloads that a stream yields, and why it has failed.
async fn opened(raw: &[u8], us: Side) -> (Vec<Bytes>, Option<ErrorKind>) {
    let (mut from, mut payloads) =
        (FrameReader::new(raw, VERSION, Some(Opener::new(ciphers(us).receiving))), Vec::new());
    let all = async {
        while let Some(pending) = from.header().await? {
            payloads.push(from.parts(&pending).await?.1);
        }
        Ok(())
    };
    match all.await {
        Ok(()) => (payloads, None),
        Err(ReadError::Io(error)) => (payloads, Some(error.kind())),
        Err(ReadError::Frame(error)) => panic!("bytes that were not authenticated were parsed: {error}"),
    }
}

fn data(len: usize) -> Bytes {
    (0..len).map(|at| (at % 251 + len) as u8).collect()
}

#[tokio::test]
async fn payloads_of_every_shape_round_trip_and_large_ones_are_not_copied() {
    let sizes = [0, 1, 4095, 4096, 0, 30, 16_385, RECORD_BYTES, RECORD_BYTES + 1, 5];
    let mut payloads = sizes.map(|len| Payload::One(data(len))).to_vec();
    payloads.extend([Payload::Many(sizes.map(data).to_vec()), Payload::Many(vec![data(4000); 200])]);
    for together in [1, 16] {
        let (got, error) = opened(&sealed(&payloads, together).concat(), Side::Host).await;
        assert_eq!(error, None);
        assert!(got.into_iter().eq(payloads.iter().map(Payload::contiguous)));
    }

    let copied = || BufferPool::global().stats().copied_bytes;
    let (before, batch) = (copied(), Payload::Many(vec![data(256 << 10); 4]));
    assert_eq!(opened(&sealed(&vec![batch; 4], 1).concat(), Side::Host).await.0.len(), 4);
    assert!(copied() - before < (4 << 20) / 50, "{} bytes of 4 MiB were copied", copied() - before);
}

#[tokio::test]
async fn altered_replayed_swapped_dropped_reflected_and_truncated_records_are_refused() {
    const REFUSED: Option<ErrorKind> = Some(ErrorKind::InvalidData);
    // A frame in one record, a payload that is opened from the read buffer, and one that is opened in place.
    for len in [100, 5000, 40_000] {
        let (payload, raw) = (data(len), sealed(&vec![Payload::One(data(len)); 3], 1));
        let check = async |parts: &[&[u8]], expected| {
            assert_eq!(opened(&parts.concat(), Side::Host).await, (vec![payload.clone()], expected), "{len}");
        };
        check(&[&raw[0], &raw[0]], REFUSED).await;
        check(&[&raw[0], &raw[2], &raw[1]], REFUSED).await;
        // The second request with the end of the third, which is all of its payload if that has a record of its own.
        let cut = raw[1].len() - len - 20;
        check(&[&raw[0], &raw[1][..cut], &raw[2][cut..]], REFUSED).await;
        for at in (0..200).chain([raw[1].len() - 1]) {
            let mut altered = raw[1].clone();
            altered[at] ^= 0x10;
            // The rest lets a longer length be read.
            check(&[&raw[0], &altered, &[0; 5000]], REFUSED).await;
            check(&[&raw[0], &raw[1][..at.max(1)]], Some(ErrorKind::UnexpectedEof)).await;
        }
        assert_eq!(opened(&raw[0], Side::Caller).await, (Vec::new(), REFUSED));
    }
}
