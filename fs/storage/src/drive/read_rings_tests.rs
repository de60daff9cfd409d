use std::io::Write;
use std::os::fd::OwnedFd;

use tokio::sync::Semaphore;

use super::*;

#[tokio::test]
async fn a_hung_drive_fails_its_request_and_keeps_nothing_of_another_drive() {
    let Ok(rings) = ReadRings::start() else { forebay_skip::skip!("io-uring", "the kernel refuses a ring") };
    // A read of an empty pipe stands for one of a hung device.
    let drives = [(); 2].map(|()| {
        let (from, to) = io::pipe().unwrap();
        (Arc::new(File::from(OwnedFd::from(from))), Arc::new(Semaphore::new(1)), to)
    });
    let [(_, hung_permits, hung), (_, healthy_permits, healthy)] = &drives;
    let feed = |mut pipe: &io::PipeWriter, bytes: &[u8]| pipe.write_all(bytes).unwrap();
    let read = async || {
        let mut sources = Vec::new();
        for (file, permits, _) in &drives {
            sources.push(Source::new(file.clone(), permits.clone().acquire_owned().await.unwrap()));
        }
        let parts = [Part { source: 0, at: 0, to: 0..2 }, Part { source: 1, at: 0, to: 2..4 }];
        rings.read(sources, &parts, 4).await.map(|(buffer, _)| buffer)
    };
    feed(healthy, b"cd");
    assert_eq!(read().await, None);
    assert_eq!((hung_permits.available_permits(), healthy_permits.available_permits()), (0, 1));

    // The abandoned read takes the first two bytes.
    feed(hung, b"..ab");
    feed(healthy, b"cd");
    assert_eq!(read().await.unwrap(), "abcd");
    feed(hung, b"a");
    feed(healthy, b"cd");
    assert_eq!(read().await, None, "a short read");
}
