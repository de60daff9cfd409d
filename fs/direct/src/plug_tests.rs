use std::sync::Arc;
use std::task::Wake;

use super::*;

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

fn plug() -> (Plug, impl Fn() -> usize) {
    let (plug, wakes) = (Plug::default(), Arc::new(Wakes::default()));
    plug.set_sender(&Waker::from(wakes.clone()));
    (plug, move || wakes.0.load(SeqCst))
}

#[test]
fn reads_wait_until_the_last_thread_finds_no_more_input() {
    let (plug, wakes) = plug();
    let turn = plug.around(|| plug.add_read(), |_| true).unwrap();
    plug.around(|| plug.around(|| plug.add_read(), |_| unreachable!("another thread is still at work")), |_| true);
    assert!(plug.is_in(turn) && wakes() == 0);
    plug.around(|| (), |()| false);
    assert_eq!((plug.is_in(turn), wakes(), plug.add_read()), (false, 1, None));
}

#[test]
fn a_request_without_a_queued_read_does_not_look_for_more() {
    let (plug, wakes) = plug();
    plug.around(|| (), |()| unreachable!("nothing waits"));
    assert_eq!((wakes(), plug.add_read()), (0, None));
}

#[test]
fn endless_input_holds_no_read_back_for_long() {
    let (plug, wakes) = plug();
    let turn = plug.around(|| plug.add_read(), |_| true).unwrap();
    (1..MAX_REQUESTS).for_each(|_| plug.around(|| (), |()| true));
    assert_eq!((plug.is_in(turn), wakes()), (false, 1));
}
