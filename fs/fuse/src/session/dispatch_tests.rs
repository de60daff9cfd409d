use std::io;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

use tokio::sync::Semaphore;

use super::*;
use crate::abi::{Caller, Encoded, Header, NodeId, Opcode};
use crate::transport::Port;

/// Timeout for waiting on another thread.
const WAIT_LIMIT: Duration = Duration::from_secs(20);

/// A filesystem that these tests never call.
struct Nothing;

impl Filesystem for Nothing {}

/// A port that forwards the negated errno of each reply.
struct RecordedReplies(Mutex<Sender<i32>>);

impl Port for RecordedReplies {
    fn send(&self, _slot: u64, what: &Encoded) -> io::Result<()> {
        let errno = i32::from_ne_bytes(what.head[4..8].try_into().unwrap());
        self.0.lock().unwrap().send(errno).map_err(io::Error::other)
    }
}

fn pending() -> (Arc<Pending>, Receiver<i32>) {
    let (sender, told) = channel();
    let header =
        Header { opcode: Opcode::StatFs, unique: 1, node: NodeId::ROOT, caller: Caller { uid: 0, gid: 0, pid: 1 } };
    let ticket = Ticket::new(Arc::new(RecordedReplies(Mutex::new(sender))), 0, Some(1));
    (Pending::new(header, &Operation::StatFs, ticket), told)
}

#[derive(Clone, Copy)]
enum Does {
    Answer,
    Panic,
    Wait,
    /// It is woken before its first poll has ended.
    YieldAndPanic,
}

async fn work(pending: Arc<Pending>, does: Does, go: Arc<Semaphore>) {
    match does {
        Does::Answer => {}
        Does::Panic => panic!("as the test wants it"),
        Does::YieldAndPanic => {
            tokio::task::yield_now().await;
            panic!("as the test wants it");
        }
        Does::Wait => go.acquire().await.expect("never closed").forget(),
    }
    pending.answer(Ok(Reply::Done));
}

#[test]
fn slot_is_reused_only_without_waiting_and_panic_gets_eio() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let requests = Requests::new(WAIT_LIMIT, false);
    let dispatcher = Dispatcher::new(Arc::new(Nothing), requests, runtime.handle().clone(), Dialect::default());
    let (go, mut place) = (Arc::new(Semaphore::new(0)), None);
    let runner = Runner::start(runtime.handle());
    for runner in [None, Some(&runner), None, Some(&runner)] {
        let mut begin = |does| {
            let (pending, told) = pending();
            dispatcher.begin(pending.clone(), || work(pending, does, go.clone()), &mut place, runner);
            (told, place.is_some())
        };
        assert_eq!(begin(Does::YieldAndPanic).0.recv_timeout(WAIT_LIMIT), Ok(-(Errno::EIO as i32)));
        let (told, is_left) = begin(Does::Answer);
        assert_eq!((told.try_recv(), is_left), (Ok(0), true));
        let (told, is_left) = begin(Does::Panic);
        assert_eq!((told.try_recv(), is_left), (Ok(-(Errno::EIO as i32)), false));
        begin(Does::Answer);
        let (told, is_left) = begin(Does::Wait);
        assert!(told.try_recv().is_err() && !is_left);
        // Another request completes while that one waits.
        assert_eq!(begin(Does::Answer).0.try_recv(), Ok(0));
        go.add_permits(1);
        assert_eq!(told.recv_timeout(WAIT_LIMIT), Ok(0));
    }
}

#[test]
fn requests_that_wait_in_a_runner_need_no_task() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let requests = Requests::new(WAIT_LIMIT, false);
    let dispatcher = Dispatcher::new(Arc::new(Nothing), requests, runtime.handle().clone(), Dialect::default());
    let (go, runner) = (Arc::new(Semaphore::new(0)), Runner::start(runtime.handle()));
    let begin = |_| {
        let (pending, told) = pending();
        dispatcher.begin(pending.clone(), || work(pending, Does::Wait, go.clone()), &mut None, Some(&runner));
        told
    };
    let replies = Vec::from_iter((0..32).map(begin));
    assert_eq!(runtime.metrics().num_alive_tasks(), 1);
    go.add_permits(replies.len());
    assert!(replies.iter().all(|told| told.recv_timeout(WAIT_LIMIT) == Ok(0)));
}
