use std::future::{pending, ready};

use futures::FutureExt;

use super::*;

const DIR: InodeId = InodeId::ROOT;

#[test]
fn waiter_wakes_when_a_request_blocks_with_the_lock() {
    let locked = Locked::default();
    let mut log_notify_error = Box::pin(locked.until(DIR));
    assert_eq!(locked.during(|| vec![DIR], ready(7)).now_or_never(), Some(7));
    assert!((&mut log_notify_error).now_or_never().is_none());
    let mut rename = Box::pin(locked.during(|| vec![DIR], pending::<()>()));
    assert!((&mut rename).now_or_never().is_none());
    assert!(log_notify_error.now_or_never().is_some());
}

#[test]
fn directory_stays_locked_until_last_request_is_dropped() {
    let locked = Locked::default();
    let mut requests = [1, 2].map(|times| Box::pin(locked.during(move || vec![DIR; times], pending::<()>())));
    assert!(requests.iter_mut().all(|request| request.now_or_never().is_none()));
    for request in requests {
        assert!(locked.until(DIR).now_or_never().is_some());
        drop(request);
    }
    assert!(locked.until(DIR).now_or_never().is_none());
}
