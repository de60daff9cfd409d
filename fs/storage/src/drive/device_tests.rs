use forebay_direct::BufferPool;

use super::*;
use crate::drive::polled;
use crate::drive::uring::UringFeatures;

type Start = fn(Arc<File>) -> io::Result<Box<dyn Device>>;

fn uring(file: Arc<File>, registered: bool, polled: bool) -> io::Result<Box<dyn Device>> {
    Ok(Box::new(Uring::start_with(file, UringFeatures { registered, polled })?))
}

/// Starts every backend variant that this machine supports.
fn engines() -> Vec<(&'static str, Box<dyn Device>, tempfile::NamedTempFile)> {
    let ways: [(&str, Start); 4] = [
        ("threads", |file| start(file, IoEngine::Threads)),
        ("io_uring", |file| uring(file, true, false)),
        ("io_uring that knows nothing", |file| uring(file, false, false)),
        ("io_uring that polls", |file| uring(file, true, true)),
    ];
    let mut engines = Vec::new();
    for (way, start) in ways {
        let file = tempfile::NamedTempFile::new_in(".").unwrap();
        match start(Arc::new(forebay_direct::open(file.path(), false).unwrap())) {
            Ok(device) => engines.push((way, device, file)),
            Err(error) => forebay_skip::skipped("io-uring", format_args!("{way}: {error}")),
        }
    }
    engines
}

fn write(at: u64, parts: &[&[u8]]) -> Io {
    Io::Write { at, parts: parts.iter().map(|part| BufferPool::global().copy_in(part)).collect() }
}

fn finish(device: &mut dyn Device, wanted: usize) -> Vec<Completion> {
    let mut ended = Vec::new();
    let deadline = Instant::now() + Duration::from_secs(60);
    while ended.len() < wanted {
        assert!(Instant::now() < deadline, "{} of {wanted} operations have ended after a minute", ended.len());
        device.wait(Duration::from_secs(1), &mut ended).unwrap();
    }
    ended
}

#[test]
fn written_data_reads_back() {
    for (engine, mut device, _file) in engines() {
        for n in 0..300u64 {
            device.begin(n, write(n * 8192, &[&[n as u8; 8192]]));
        }
        let failure = finish(&mut *device, 300).into_iter().find_map(|completion| completion.result.err());
        assert!(failure.is_none(), "{engine}: {failure:?}");
        device.begin(1000, Io::Flush);
        finish(&mut *device, 1);
        for n in 0..300u64 {
            device.begin(n, Io::Read { at: n * 8192 + 4096, buffer: AlignedBuffer::zeroed(4096) });
        }
        for completion in finish(&mut *device, 300) {
            let buffer = completion.result.unwrap().unwrap();
            assert_eq!(buffer.as_ref(), [completion.id as u8; 4096], "{engine}");
        }
    }
}

#[test]
fn vectored_write_reads_back_into_pool_and_heap_buffers() {
    const BYTES: usize = 65 * 4096;
    let pool = BufferPool::global();
    for (engine, mut device, _file) in engines() {
        for n in 1..=8_u8 {
            let (at, head, payload) = (u64::from(n) * BYTES as u64, [n; 4096], vec![!n; BYTES - 4096]);
            device.begin(0, write(at, &[&head, &payload[..8192], &payload[8192..]]));
            assert!(finish(&mut *device, 1).remove(0).result.unwrap().is_none());
            device.begin(1, Io::Read { at, buffer: pool.take_for_overwrite(BYTES) });
            device.begin(2, Io::Read { at, buffer: AlignedBuffer::zeroed(BYTES) });
            for ended in finish(&mut *device, 2) {
                let read = ended.result.unwrap().unwrap();
                assert!(read.as_ref() == [&head[..], &payload].concat(), "{engine}, read {}", ended.id);
            }
        }
    }
}

/// Polled I/O requires `O_DIRECT`.
#[test]
fn unpollable_file_falls_back_to_interrupts() {
    let file = Arc::new(tempfile::tempfile().unwrap());
    let Ok(mut device) = uring(file.clone(), true, true) else {
        forebay_skip::skip!("io-uring", "the kernel refuses a polled ring");
    };
    assert!(polled::try_out(&file).is_none());
    device.begin(1, write(0, &[&[7; 4096]]));
    finish(&mut *device, 1).remove(0).result.unwrap();
    device.begin(2, Io::Read { at: 0, buffer: AlignedBuffer::zeroed(4096) });
    assert_eq!(finish(&mut *device, 1).remove(0).result.unwrap().unwrap().as_ref(), [7; 4096]);
}

#[test]
fn reading_past_the_end_is_an_error_and_not_zeros() {
    for (engine, mut device, file) in engines() {
        file.as_file().set_len(4096).unwrap();
        device.begin(1, Io::Read { at: 0, buffer: AlignedBuffer::zeroed(8192) });
        let ended = finish(&mut *device, 1).remove(0);
        assert_eq!(ended.result.unwrap_err().kind(), io::ErrorKind::UnexpectedEof, "{engine}");
    }
}

/// Without a power cut, a test cannot see a skipped flush. So flush `/dev/null`, which the kernel rejects, and expect
/// that error.
#[test]
fn flush_reaches_the_kernel() {
    for engine in [IoEngine::Threads, IoEngine::Uring] {
        let file = File::options().read(true).write(true).open("/dev/null").unwrap();
        let mut device = match start(Arc::new(file), engine) {
            Ok(device) => device,
            Err(error) => {
                forebay_skip::skipped("io-uring", format_args!("{engine:?}: {error}"));
                continue;
            }
        };
        device.begin(1, Io::Flush);
        let refused = finish(&mut *device, 1).remove(0).result.unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::EINVAL), "{engine:?}");
    }
}

#[test]
fn the_waker_ends_a_wait() {
    for (engine, mut device, _file) in engines() {
        let wake = device.waker();
        wake();
        wake();
        let mut ended = Vec::new();
        // Without the wake-up this would wait for an hour.
        device.wait(Duration::from_secs(3600), &mut ended).unwrap();
        assert!(ended.is_empty(), "{engine}");
        let waiting = std::thread::spawn(move || wake());
        device.wait(Duration::from_secs(3600), &mut ended).unwrap();
        waiting.join().unwrap();
    }
}

#[test]
fn buffers_are_aligned() {
    for len in [0, 1, 4096, 266_240] {
        let buffer = AlignedBuffer::zeroed(len);
        assert_eq!((buffer.as_ref().as_ptr() as usize % 4096, buffer.as_ref().len()), (0, len));
    }
}
