use std::future::{pending, ready};

use futures::FutureExt;

use super::*;

const DIR: InodeId = InodeId::ROOT;

#[test]
fn who_waits_for_the_kernel_hears_of_a_rename_that_waits_for_him() {
    let locked = Locked::default();
    let mut heard = Box::pin(locked.until(DIR));
    assert_eq!(locked.during(|| vec![DIR], ready(7)).now_or_never(), Some(7));
    assert!((&mut heard).now_or_never().is_none());
    let mut rename = Box::pin(locked.during(|| vec![DIR], pending::<()>()));
    assert!((&mut rename).now_or_never().is_none());
    assert!(heard.now_or_never().is_some());
}

#[test]
fn a_directory_is_locked_until_its_last_request_is_broken_off() {
    let locked = Locked::default();
    let mut requests = [1, 2].map(|times| Box::pin(locked.during(move || vec![DIR; times], pending::<()>())));
    assert!(requests.iter_mut().all(|request| request.now_or_never().is_none()));
    for request in requests {
        assert!(locked.until(DIR).now_or_never().is_some());
        drop(request);
    }
    assert!(locked.until(DIR).now_or_never().is_none());
}
