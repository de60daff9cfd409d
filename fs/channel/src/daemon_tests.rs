use std::os::fd::{AsFd, FromRawFd};

use super::*;
use crate::entry::tests::{Fuzzer, WRITE};
use crate::{Closed, Submitter};

const DATA_BYTES: usize = 4 << 20;
const WAIT_LIMIT_MS: u32 = 60_000;

fn adopt(fd: i32) -> Result<Endpoint, AdoptError> {
    // SAFETY: `geteuid` has no preconditions.
    Endpoint::adopt(std::process::id(), fd, unsafe { libc::geteuid() })
}

fn pair() -> (Submitter, Endpoint) {
    let (submitter, memfd) = Submitter::create(DATA_BYTES, false).unwrap();
    (submitter, adopt(memfd.number()).unwrap())
}

fn memfd(size: usize, seals: i32) -> File {
    // SAFETY: the name is a C string, and the new descriptor has no other owner.
    let file = unsafe { File::from_raw_fd(libc::memfd_create(c"test".as_ptr(), libc::MFD_ALLOW_SEALING)) };
    file.set_len(size as u64).unwrap();
    // SAFETY: `F_ADD_SEALS` takes no pointer.
    assert_eq!(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_ADD_SEALS, seals) }, 0);
    file
}

#[test]
fn only_a_sealed_memfd_of_the_caller_is_adopted() {
    let sealed = libc::F_SEAL_SHRINK | libc::F_SEAL_GROW | libc::F_SEAL_SEAL;
    let of = |file: &File| adopt(file.as_raw_fd()).err();
    let good = memfd(DATA_BYTES, sealed);
    assert!(of(&good).is_none());
    assert!(matches!(of(&memfd(DATA_BYTES, libc::F_SEAL_GROW | libc::F_SEAL_SEAL)), Some(AdoptError::NotSealed)));
    assert!(matches!(of(&memfd(DATA_BYTES, sealed | libc::F_SEAL_WRITE)), Some(AdoptError::Io(_))));
    for size in [0, HEADER_BYTES, HEADER_BYTES + MAX_DATA_BYTES + 1] {
        assert!(matches!(of(&memfd(size, sealed)), Some(AdoptError::Size(_))), "{size}");
    }
    assert!(matches!(of(&File::open("/proc/self/exe").unwrap()), Some(AdoptError::NotMemfd)));
    assert!(matches!(adopt(io::pipe().unwrap().0.as_raw_fd()), Err(AdoptError::NotMemfd)));
    assert!(matches!(adopt(i32::MAX), Err(AdoptError::Io(_))));
    let stranger = Endpoint::adopt(std::process::id(), good.as_raw_fd(), 54_321);
    assert!(matches!(stranger, Err(AdoptError::OtherOwner(_))));
}

#[test]
fn socket_is_received_into_the_given_range_without_waiting() {
    let ((_submitter, endpoint), (mut near, far)) = (pair(), std::os::unix::net::UnixStream::pair().unwrap());
    assert_eq!(endpoint.receive_from(far.as_fd(), 8, 8).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    io::Write::write_all(&mut near, &[0xff; 20]).unwrap();
    assert_eq!(endpoint.receive_from(far.as_fd(), 8, 8).unwrap(), 8);
    assert!(endpoint.words(0, 24).iter().map(|word| word.load(Relaxed)).eq([0, u64::MAX, 0]));
}

#[test]
fn no_wake_up_is_lost_in_batches_of_any_size() {
    let (mut submitter, endpoint) = pair();
    let daemon = std::thread::spawn(move || {
        loop {
            match endpoint.receive() {
                Received::Entry(tag, request) => endpoint.complete(tag, Outcome::Done(request.unwrap().len)),
                Received::Empty => {
                    endpoint.notify();
                    endpoint.sleep(Deadline::after_ms(2 * WAIT_LIMIT_MS));
                }
                end => return end,
            }
        }
    });
    for batch in (1..=RING_ENTRIES).chain([1; 500]) {
        for len in 1..=batch {
            submitter.submit(len.into(), &Request { len, ..WRITE }).unwrap();
        }
        submitter.notify();
        let deadline = Deadline::after_ms(WAIT_LIMIT_MS);
        assert!(submitter.wait(batch, deadline) && !deadline.has_passed());
        for len in 1..=batch {
            assert_eq!(submitter.collect(), Some((len.into(), Outcome::Done(len))));
        }
        assert_eq!(submitter.collect(), None);
    }
    drop(submitter);
    assert_eq!(daemon.join().unwrap(), Received::Closed);
}

#[test]
fn closing_an_idle_channel_excludes_a_submission() {
    let (mut submitter, endpoint) = pair();
    submitter.submit(1, &WRITE).unwrap();
    assert!(!endpoint.close_if_idle(), "a submission is waiting");
    assert_eq!(endpoint.receive(), Received::Entry(1, Ok(WRITE)));
    assert!(!endpoint.close_if_idle(), "a request is in flight");
    endpoint.complete(1, Outcome::Refused);
    assert!(endpoint.close_if_idle());
    assert_eq!(submitter.submit(2, &WRITE), Err(Closed));
    assert_eq!(submitter.collect(), Some((1, Outcome::Refused)));
}

#[test]
fn a_channel_is_abandoned_when_it_is_unmapped() {
    let (submitter, endpoint) = pair();
    assert!(!endpoint.is_abandoned(), "the mapping holds the lock without a descriptor");
    drop(submitter);
    assert!(endpoint.is_abandoned());
}

#[test]
fn a_wait_ends_at_its_deadline() {
    let (mut submitter, _endpoint) = pair();
    submitter.submit(1, &WRITE).unwrap();
    assert!(!submitter.wait(1, Deadline::after_ms(5)));
}

#[test]
fn a_fuzzed_ring_never_makes_the_daemon_exceed_its_bounds() {
    let mut scratch = std::vec![0; DATA_BYTES];
    let (mut accepted, mut overruns) = (0, 0);
    for seed in 1..=8 {
        let ((submitter, endpoint), mut fuzzer) = (pair(), Fuzzer(seed));
        let header = submitter.memory.header();
        for _ in 0..20_000 {
            let received = endpoint.received.load(Relaxed);
            header.submissions.store(received, fuzzer.submission());
            let ahead = if fuzzer.word().is_multiple_of(16) { fuzzer.word() } else { fuzzer.word() % 4 * 2 };
            header.application.counter.store((received << 1).wrapping_add(ahead as u32), Relaxed);
            for word in [&header.daemon.counter, &header.application.wake_at, &header.application.sleeping] {
                word.store(fuzzer.word() as u32, Relaxed);
            }
            match endpoint.receive() {
                Received::Entry(_, Ok(Request { buffer, len, .. })) => {
                    endpoint.copy_out(buffer as usize, &mut scratch[..len as usize]);
                    endpoint.copy_in(buffer as usize, &scratch[..len as usize]);
                    accepted += 1;
                }
                Received::Overrun => overruns += 1,
                _ => {}
            }
            assert!(endpoint.in_flight() <= RING_ENTRIES, "seed {seed}");
            if endpoint.in_flight() > 0 && fuzzer.word().is_multiple_of(2) {
                endpoint.complete(0, Outcome::Refused);
                endpoint.notify();
            }
        }
    }
    assert!(accepted > 10_000 && overruns > 1000, "{accepted} accepted, {overruns} overruns");
}
