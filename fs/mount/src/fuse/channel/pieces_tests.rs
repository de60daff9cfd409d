use std::cell::RefCell;

use forebay_channel::entry::Operation;
use futures::FutureExt;
use tokio::sync::oneshot;

use super::*;

const MIB: u32 = 1 << 20;
const BUFFER: u32 = 4096;

type Reply = Result<Vec<Bytes>, &'static str>;

/// A file whose pieces arrive when the test says so.
#[derive(Default)]
struct HeldFile {
    fetches: RefCell<Vec<Option<oneshot::Sender<Reply>>>>,
    /// The place and the first byte of each delivery.
    delivered: RefCell<Vec<(u32, u8)>>,
}

impl HeldFile {
    async fn fetch(&self) -> Reply {
        let (sender, receiver) = oneshot::channel();
        self.fetches.borrow_mut().push(Some(sender));
        receiver.await.unwrap()
    }

    /// Reads 64 MiB as a channel's thread does.
    async fn read(&self, budget: &ReadBudget, size: u64) -> Result<u32, &'static str> {
        let (operation, len) = (Operation::Read, 64 * MIB);
        let request = Request { operation, flags: 0, inode: 7, handle: 1, offset: 0, len, buffer: BUFFER };
        let _first = budget.take(PIECE_BYTES).await;
        let deliver = |buffer: u32, bytes: &[u8]| self.delivered.borrow_mut().push((buffer, bytes[0]));
        read(request, size, budget, |_| self.fetch(), deliver).await
    }

    fn reply(&self, number: u8, reply: Reply) {
        self.fetches.borrow_mut()[usize::from(number)].take().unwrap().send(reply).unwrap();
    }

    /// Answers a piece with bytes that are its number.
    fn answer(&self, number: u8, len: u32) {
        self.reply(number, Ok(vec![Bytes::from(vec![number; len as usize])]));
    }

    fn in_flight(&self) -> usize {
        self.fetches.borrow().iter().flatten().filter(|sender| !sender.is_closed()).count()
    }
}

fn shared(mib: usize) -> Arc<Memory> {
    Memory::new(mib << 20)
}

#[test]
fn a_read_keeps_16_mib_in_flight_and_ends_at_its_first_short_piece() {
    let (file, budget) = (HeldFile::default(), ReadBudget::new(shared(100)));
    let mut reading = Box::pin(file.read(&budget, u64::MAX));
    assert_eq!((reading.as_mut().now_or_never(), file.in_flight()), (None, 16));
    file.answer(1, MIB);
    assert_eq!((reading.as_mut().now_or_never(), file.in_flight()), (None, 15), "a piece that waits keeps its budget");
    file.answer(0, MIB);
    assert_eq!((reading.as_mut().now_or_never(), file.in_flight()), (None, 16));
    file.answer(3, MIB);
    file.answer(2, 10);
    assert_eq!((reading.now_or_never(), file.in_flight()), (Some(Ok(2 * MIB + 10)), 0));
    assert_eq!(file.delivered.take(), [(BUFFER, 0), (BUFFER + MIB, 1), (BUFFER + 2 * MIB, 2)]);
}

#[test]
fn pieces_beyond_the_known_size_are_fetched_one_at_a_time() {
    let (file, budget) = (HeldFile::default(), ReadBudget::new(shared(100)));
    let mut reading = Box::pin(file.read(&budget, u64::from(MIB + 1)));
    assert_eq!((reading.as_mut().now_or_never(), file.in_flight()), (None, 2));
    file.answer(0, MIB);
    file.answer(1, MIB);
    assert_eq!((reading.as_mut().now_or_never(), file.in_flight()), (None, 1));
    file.answer(2, 1);
    assert_eq!(reading.now_or_never(), Some(Ok(2 * MIB + 1)));
}

#[test]
fn channels_share_a_bound_and_each_keeps_one_piece() {
    let memory = shared(20);
    let channels = [(); 3].map(|()| (HeldFile::default(), ReadBudget::new(memory.clone())));
    let mut reads = channels.each_ref().map(|(file, budget)| Box::pin(file.read(budget, u64::MAX)));
    for reading in &mut reads {
        assert_eq!(reading.as_mut().now_or_never(), None);
    }
    assert_eq!(channels.each_ref().map(|(file, _)| file.in_flight()), [16, 6, 1]);
    let (file, budget) = &channels[2];
    assert!(budget.take(1).now_or_never().is_none());
    file.answer(0, MIB);
    assert_eq!((reads[2].as_mut().now_or_never(), file.in_flight()), (None, 1));
    drop(reads);
    assert_eq!(memory.free.load(SeqCst), 20 << 20);
}

#[test]
fn a_waiting_read_gets_its_turn_before_more_pieces_of_a_large_one() {
    let (file, budget) = (HeldFile::default(), ReadBudget::new(shared(100)));
    let (mut reading, mut waiting) = (Box::pin(file.read(&budget, u64::MAX)), Box::pin(budget.take(1)));
    assert!(reading.as_mut().now_or_never().is_none() && waiting.as_mut().now_or_never().is_none());
    file.answer(0, MIB);
    assert_eq!((reading.as_mut().now_or_never(), file.in_flight()), (None, 15));
    assert!(waiting.now_or_never().is_some());
}

#[test]
fn a_read_that_has_failed_or_timed_out_delivers_nothing_more() {
    for fails in [true, false] {
        let (file, budget) = (HeldFile::default(), ReadBudget::new(shared(100)));
        let mut reading = Box::pin(file.read(&budget, u64::MAX));
        assert_eq!(reading.as_mut().now_or_never(), None);
        file.answer(1, MIB);
        if fails {
            file.reply(0, Err("lost"));
        }
        // This drops the read, as its timeout does.
        assert_eq!(reading.now_or_never(), fails.then_some(Err("lost")));
        assert_eq!((file.in_flight(), file.delivered.take().len()), (0, 0));
        assert_eq!(budget.limit.free.load(SeqCst), CHANNEL_BYTES as usize);
    }
}
