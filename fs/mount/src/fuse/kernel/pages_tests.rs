use futures::FutureExt;

use super::*;
use crate::fuse::convert::tests::attr;

const FILE: InodeId = InodeId::ROOT;
const ALL: Range<u64> = 0..u64::MAX;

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
async fn each_lease_is_kept_for_twice_as_long_as_the_last_that_a_read_has_lost() {
    let pages = pages();
    let (read, mut kept) = (pages.uses(FILE, &(0..1), Phase::Waiting), Vec::new());
    while !read.is_too_slow() {
        read.begin_reading(|| Some(attr()));
        kept.push(read.request.patience().as_millis());
        assert!(pages.end_reading(FILE, &(pages.page_bytes..u64::MAX)).now_or_never().is_some(), "other pages");
        pages.end_reading(FILE, &ALL).await;
    }
    assert_eq!(kept, [100, 200, 400, 800, 1600]);
}

#[tokio::test]
async fn a_notice_is_not_left_to_a_write_while_a_read_of_the_page_is_answered() {
    let pages = pages();
    let (_write, page) = (pages.uses(FILE, &(8..16), Phase::Writing), 0..pages.page_bytes);
    let read = pages.uses(FILE, &(0..4 * page.end), Phase::Answering);
    assert!(!pages.obstacles(FILE).is_written(&page));
    drop(read);
    assert!(pages.obstacles(FILE).is_written(&page));
}

/// The pages counted as forgotten where a signal had broken an append off.
#[tokio::test]
async fn pages_are_forgotten_though_nobody_waits_for_that_any_more() {
    let pages = pages();
    let read = pages.uses(FILE, &(0..1), Phase::Waiting);
    read.begin_reading(|| Some(attr()));
    assert!(pages.forget(FILE, pages.doubt(FILE)).now_or_never().is_none());
    timeout(10 * PATIENCE, pages.until_beyond_doubt(FILE)).await.unwrap();
    assert!(!read.end_reading(Phase::Answering), "it has to begin again");
}
