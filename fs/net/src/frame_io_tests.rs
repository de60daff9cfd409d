use forebay_wire::VERSION;
use tokio::io::AsyncWriteExt;

use super::*;

fn frame(id: u64, body: usize, payload: usize) -> Frame {
    let payload: Vec<u8> = (0..payload).map(|i| (i as u64 * 7 + id) as u8).collect();
    // The largest has more buffers than one write takes, and empty ones among them.
    let buffers = payload.chunks(4099).flat_map(|piece| [Bytes::copy_from_slice(piece), Bytes::new()]);
    let payload = Payload::Many(buffers.collect());
    Frame::new(VERSION, Service::Chunk, Kind::Request, id, Duration::ZERO, vec![id as u8; body], payload).unwrap()
}

/// The bytes of `frames` in a clear stream.
pub(crate) fn encoded(frames: &[Frame]) -> Vec<u8> {
    let (mut raw, mut slices) = (Vec::new(), [IoSlice::new(&[]); SLICES_PER_WRITE]);
    while let left @ [_, ..] = unwritten(frames.iter(), raw.len(), &mut slices) {
        left.iter().for_each(|slice| raw.extend_from_slice(slice));
    }
    raw
}

#[tokio::test]
async fn frames_of_every_size_round_trip() {
    let (mut near, far) = tokio::io::duplex(5000);
    let sizes = [(0, 0), (1, 0), (0, 1), (4095, 4096), (16_384, 16_385), (100, 1 << 20), (1 << 20, 40_000), (31, 33)];
    let frames: Vec<Frame> =
        sizes.iter().enumerate().map(|(i, (body, payload))| frame(i as u64, *body, *payload)).collect();
    let write = async {
        near.write_all(&encoded(&frames)).await.unwrap();
        drop(near);
    };
    let read = async {
        let mut from = FrameReader::new(far, VERSION, None);
        for frame in &frames {
            let pending = from.header().await.unwrap().unwrap();
            let (body, payload) = from.parts(&pending).await.unwrap();
            assert_eq!((&body, &payload), (&frame.body, &frame.payload.contiguous()));
            assert!(payload.is_empty() || payload.as_ptr().align_offset(limits::BLOCK_BYTES) == 0);
        }
        assert!(from.header().await.unwrap().is_none());
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn corrupt_or_truncated_frames_are_errors() {
    let mut raw = encoded(&[frame(1, 100, 5000)]);
    for cut in [1, HEADER_BYTES, HEADER_BYTES + 99, HEADER_BYTES + 100, raw.len() - 1] {
        let mut from = FrameReader::new(&raw[..cut], VERSION, None);
        let end = async {
            let pending = from.header().await?.unwrap();
            from.parts(&pending).await
        };
        assert!(matches!(end.await, Err(ReadError::Io(e)) if e.kind() == io::ErrorKind::UnexpectedEof), "{cut}");
    }
    raw[HEADER_BYTES + 50] ^= 1;
    let mut from = FrameReader::new(&raw[..], VERSION, None);
    let pending = from.header().await.unwrap().unwrap();
    assert!(matches!(from.parts(&pending).await, Err(ReadError::Frame(FrameError::Checksum))));
}

#[test]
fn parts_over_the_limit_are_refused() {
    let make = |body, payload| {
        let payload = Bytes::from(vec![0; payload]);
        Frame::new(VERSION, Service::Meta, Kind::Request, 1, Duration::ZERO, vec![0; body], payload).map(|_| ())
    };
    assert_eq!(make(limits::BODY_MAX_BYTES, limits::PAYLOAD_MAX_BYTES), Ok(()));
    assert!(matches!(make(limits::BODY_MAX_BYTES + 1, 0), Err(FrameError::Field { field: "body bytes", .. })));
    assert!(matches!(make(0, limits::PAYLOAD_MAX_BYTES + 1), Err(FrameError::Field { field: "payload bytes", .. })));
}
