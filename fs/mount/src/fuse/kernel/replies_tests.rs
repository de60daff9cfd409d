use futures::FutureExt;

use super::*;

#[test]
fn a_waiter_waits_for_earlier_replies_and_admits_no_later_ones() {
    let replies = Arc::<RepliesInFlight>::default();
    let reply = replies.begin().unwrap();
    assert!(replies.until_arrived().now_or_never().is_none());
    assert!(replies.begin().is_some(), "that waiter was cancelled");
    let mut waiter = Box::pin(replies.until_arrived());
    assert!(waiter.as_mut().now_or_never().is_none() && replies.begin().is_none());
    drop(reply);
    assert!(waiter.now_or_never().is_some() && replies.begin().is_some());
}
