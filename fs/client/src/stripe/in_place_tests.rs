use std::io::{self, Read};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use forebay_net::SharedMemory;
use forebay_types::{LifetimeClass, ShardId};

use super::*;
use crate::stripe::tests::{Bench, Fault, GEOMETRY};

const MIB: usize = 1 << 20;

/// Zeroed memory in which the bytes that are copied are counted.
struct Memory {
    words: Vec<AtomicU64>,
    copied_bytes: AtomicUsize,
    /// The application overwrites whatever is received.
    is_overwritten: bool,
}

impl Memory {
    fn store(&self, at: usize, bytes: &[u8]) {
        for (at, byte) in (at..).zip(bytes) {
            let mut word = self.words[at / 8].load(Relaxed).to_ne_bytes();
            word[at % 8] = *byte;
            self.words[at / 8].store(u64::from_ne_bytes(word), Relaxed);
        }
    }
}

impl SharedMemory for Memory {
    fn copy_in(&self, at: usize, bytes: &[u8]) {
        self.copied_bytes.fetch_add(bytes.len(), Relaxed);
        self.store(at, bytes);
    }

    fn receive(&self, socket: BorrowedFd<'_>, at: usize, len: usize) -> io::Result<usize> {
        let mut bytes = vec![0; len];
        let got = std::fs::File::from(socket.try_clone_to_owned()?).read(&mut bytes)?;
        self.store(at, &bytes[..got]);
        Ok(got)
    }

    fn words(&self, at: usize, len: usize) -> &[AtomicU64] {
        if self.is_overwritten {
            self.words[at / 8].fetch_xor(1, Relaxed);
        }
        &self.words[at / 8..(at + len) / 8]
    }
}

/// Returns the data, and how many of its bytes were copied.
async fn read(bench: &Bench, at: StripeRef, len: usize, is_overwritten: bool) -> (Bytes, usize) {
    let words = (0..len.div_ceil(8)).map(|_| AtomicU64::new(0)).collect();
    let memory = Arc::new(Memory { words, copied_bytes: AtomicUsize::new(0), is_overwritten });
    // A reader without latency samples does not hedge.
    let stripes = Stripes::new(bench.stripes.cluster.clone());
    assert!(stripes.read_into(at, len as u32, Destination { memory: memory.clone(), at: 0 }).await);
    let data = memory.words.iter().flat_map(|word| word.load(Relaxed).to_ne_bytes()).take(len).collect();
    (data, memory.copied_bytes.load(Relaxed))
}

#[tokio::test]
async fn whole_blocks_take_under_one_copy_in_twenty_bytes() {
    let bench = Bench::with_timeout(Duration::from_secs(20)).await;
    let stripe = StripeId::new(bench.at.stripe.pg(), ShardId(0), LifetimeClass::Job, 2);
    let (layout, data) =
        (StripeLayout::for_data(GEOMETRY, MIB).unwrap(), (0..MIB).map(|n| (n % 251) as u8).collect::<Bytes>());
    assert_eq!(bench.stripes.write(stripe, layout, data.clone()).await.unwrap().len(), GEOMETRY.width());
    let (at, mut copied_bytes) = (StripeRef { stripe, chunk_bytes: layout.chunk_bytes, ..bench.at }, 0);
    for _ in 0..4 {
        let (found, copied) = read(&bench, at, MIB, false).await;
        assert!(found == data);
        copied_bytes += copied;
    }
    assert!(copied_bytes <= 4 * MIB / 20, "{copied_bytes} bytes of 4 MiB were copied");
}

#[tokio::test]
async fn edges_and_faulty_drives_give_the_right_bytes() {
    let bench = Bench::with_timeout(Duration::from_secs(20)).await;
    for fault in [Fault::Broken, Fault::Empty, Fault::Flips, Fault::Rots, Fault::WrongSums, Fault::Short] {
        bench.break_drives(&[(1, fault)]);
        for offset in [0, 5, 4096, 4104] {
            let (at, wanted) = (StripeRef { offset, ..bench.at }, bench.data.slice(offset as usize..));
            assert!(read(&bench, at, wanted.len(), false).await.0 == wanted, "{fault:?} from {offset}");
        }
    }
}

#[tokio::test]
async fn mismatch_that_the_application_causes_is_not_reported_to_a_drive() {
    let bench = Bench::with_timeout(Duration::from_secs(20)).await;
    assert!(read(&bench, bench.at, bench.data.len(), true).await.0 == bench.data);
    assert_eq!(bench.drives.checked.load(Relaxed), 0);
}
