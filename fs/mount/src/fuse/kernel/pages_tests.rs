use futures::FutureExt;

use super::*;
use crate::fuse::convert::tests::attr;

const FILE: InodeId = InodeId::ROOT;

fn pages() -> Arc<Pages> {
    Pages::new(Arc::default(), Handle::current())
}

#[tokio::test]
async fn notices_leave_out_what_is_being_read_and_have_the_last_page_of_a_write_alone() {
    let pages = pages();
    let page = pages.page_bytes;
    let pieces = || -> Vec<(u64, u64)> {
        let around = pages.obstacles(FILE).around(&(0..100 * page));
        around.iter().map(|piece| (piece.start / page, piece.end / page)).collect()
    };
    assert_eq!(pieces(), [(0, 100)]);
    let read = pages.uses(FILE, &(0..2 * page), Phase::Waiting);
    let write = pages.uses(FILE, &(5 * page + 1..8 * page + 1), Phase::Writing);
    let _beyond = pages.uses(FILE, &(99 * page..200 * page), Phase::Waiting);
    assert_eq!(pieces(), [(2, 5), (5, 8), (8, 9), (9, 99)]);
    drop(write);
    read.begin_reading(|| Some(attr()));
    assert!(read.end_reading(Phase::Answering));
    assert_eq!(pieces(), [(0, 99)], "an answer on its way is waited for");
}

#[tokio::test]
async fn a_lease_is_kept_for_a_read_for_a_while_and_then_that_begins_again() {
    let pages = pages();
    let read = pages.uses(FILE, &(0..1), Phase::Waiting);
    assert_eq!(read.begin_reading(|| None), None);
    assert!(pages.end_reading(FILE).now_or_never().is_some(), "it waits for the next lease");
    read.begin_reading(|| Some(attr()));
    pages.end_reading(FILE).await;
    assert!(!read.end_reading(Phase::Answering));
    read.begin_reading(|| Some(attr()));
    let mut given_back = std::pin::pin!(pages.end_reading(FILE));
    assert!(given_back.as_mut().now_or_never().is_none());
    assert!(read.end_reading(Phase::Answering));
    assert!(given_back.now_or_never().is_some());
}
