use futures::FutureExt;

use super::*;
use crate::fuse::convert::tests::attr;

const FILE: InodeId = InodeId::ROOT;
const ALL: Range<u64> = 0..u64::MAX;

fn pages() -> Arc<Pages> {
    Pages::new(Arc::default(), Handle::current())
}

#[tokio::test]
async fn invalidation_skips_reads_and_isolates_last_page_of_write() {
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
    assert_eq!(pieces(), [(0, 99)], "a reply in flight is awaited");
}

#[tokio::test]
async fn read_delays_lease_release_then_restarts() {
    let pages = pages();
    let read = pages.uses(FILE, &(0..1), Phase::Waiting);
    assert_eq!(read.begin_reading(|| None), None);
    assert!(pages.end_reading(FILE, &ALL).now_or_never().is_some(), "it waits for the next lease");
    read.begin_reading(|| Some(attr()));
    pages.end_reading(FILE, &ALL).await;
    assert!(!read.end_reading(Phase::Answering));
    read.begin_reading(|| Some(attr()));
    let mut given_back = std::pin::pin!(pages.end_reading(FILE, &ALL));
    assert!(given_back.as_mut().now_or_never().is_none());
    assert!(read.end_reading(Phase::Answering));
    assert!(given_back.now_or_never().is_some());
}

#[tokio::test]
async fn read_allowance_doubles_after_each_lost_lease() {
    let pages = pages();
    let (read, mut kept) = (pages.uses(FILE, &(0..1), Phase::Waiting), Vec::new());
    while !read.is_too_slow() {
        read.begin_reading(|| Some(attr()));
        kept.push(read.request.max_wait().as_millis());
        assert!(pages.end_reading(FILE, &(pages.page_bytes..u64::MAX)).now_or_never().is_some(), "other pages");
        pages.end_reading(FILE, &ALL).await;
    }
    assert_eq!(kept, [100, 200, 400, 800, 1600]);
}

#[tokio::test]
async fn write_is_not_blamed_while_read_reply_is_in_flight() {
    let pages = pages();
    let (_write, page) = (pages.uses(FILE, &(8..16), Phase::Writing), 0..pages.page_bytes);
    let read = pages.uses(FILE, &(0..4 * page.end), Phase::Answering);
    assert!(!pages.obstacles(FILE).is_written(&page));
    drop(read);
    assert!(pages.obstacles(FILE).is_written(&page));
}

/// If a signal interrupts an append, its pages must not count as invalidated until they are.
#[tokio::test]
async fn invalidation_continues_after_its_future_is_dropped() {
    let pages = pages();
    let read = pages.uses(FILE, &(0..1), Phase::Waiting);
    read.begin_reading(|| Some(attr()));
    assert!(pages.forget(FILE, pages.pending_invalidation(FILE)).now_or_never().is_none());
    timeout(10 * INVALIDATION_TIMEOUT, pages.until_invalidated(FILE)).await.unwrap();
    assert!(!read.end_reading(Phase::Answering), "it has to begin again");
}
