use std::future::ready;

use futures::FutureExt;

use super::*;
use crate::fuse::convert::tests::attr;

#[tokio::test]
async fn notification_has_newest_size_and_counts_only_if_delivered() {
    let (sizes, newer) = (Sizes::default(), Attr { version: 2, size: 7, ..attr() });
    for outcome in [Err(Errno::ENOMEM), Ok(())] {
        let watch = sizes.watch(newer.ino);
        sizes.record_sent(&newer);
        sizes.record_sent(&attr());
        let notification = |notice| {
            assert_eq!(notice, Notice { size: 7, may_be_longer: false });
            ready(outcome)
        };
        assert_eq!(watch.tell(notification).await, outcome);
        assert_eq!((sizes.is_sure(&newer), sizes.is_sure(&attr())), (outcome.is_ok(), false));
        assert!(!sizes.is_sure(&Attr { size: 8, ..newer }), "the kernel may have misplaced a local append");
    }
}

#[tokio::test]
async fn truncation_waits_for_notification_of_cancelled_request() {
    let (sizes, attr, (arrive, arrived)) = (Sizes::default(), attr(), tokio::sync::oneshot::channel());
    assert!(sizes.watch(attr.ino).tell(|_| arrived.map(Result::unwrap)).now_or_never().is_none());
    assert!(sizes.cut(&attr).now_or_never().is_none());
    arrive.send(Ok(())).unwrap();
    sizes.cut(&attr).await;
}

#[test]
fn size_is_probed_once_per_truncation() {
    let (sizes, [never, once, twice]) = (Sizes::default(), [0, 1, 2].map(|truncations| Attr { truncations, ..attr() }));
    assert!(sizes.is_short_enough(&never) && !sizes.is_short_enough(&once));
    sizes.shortened(&once, Instant::now());
    assert!(sizes.is_short_enough(&Attr { version: 9, ..once }) && !sizes.is_short_enough(&twice));
}

#[test]
fn size_is_probed_again_until_local_changes_settle() {
    let (sizes, attr, hour) = (Sizes::default(), attr(), Duration::from_secs(3600));
    sizes.unsteady(attr.ino, hour);
    assert!(sizes.is_short_enough(&attr), "it was never truncated");
    sizes.cutting(attr.ino, hour);
    sizes.shortened(&attr, Instant::now());
    assert!(!sizes.is_short_enough(&attr));
    sizes.shortened(&attr, Instant::now() + hour);
    assert!(sizes.is_short_enough(&attr));
}

#[tokio::test]
async fn kernel_may_be_longer_until_it_has_followed_the_newest_truncation() {
    let (sizes, cut) = (Sizes::default(), Attr { version: 2, truncations: 1, ..attr() });
    for expected in [true, false] {
        let watch = sizes.watch(cut.ino);
        sizes.record_sent(&cut);
        sizes.record_sent(&attr());
        let notification = |notice: Notice| {
            assert_eq!(notice.may_be_longer, expected);
            ready(Ok(()))
        };
        watch.tell(notification).await.unwrap();
        sizes.shortened(&cut, Instant::now());
    }
}

#[test]
fn only_a_truncation_shortens_the_wait_for_local_changes() {
    let (sizes, attr, hour) = (Sizes::default(), Attr { truncations: 1, ..attr() }, Duration::from_secs(3600));
    sizes.unsteady(attr.ino, hour);
    sizes.unsteady(attr.ino, Duration::ZERO);
    sizes.shortened(&attr, Instant::now());
    assert!(!sizes.is_short_enough(&attr));
    sizes.cutting(attr.ino, Duration::ZERO);
    sizes.shortened(&attr, Instant::now());
    assert!(sizes.is_short_enough(&attr));
}

#[tokio::test]
async fn size_may_lag_from_remote_growth_until_notification() {
    let (sizes, [short, long]) = (Sizes::default(), [1, 2].map(|n| Attr { version: n, size: n, ..attr() }));
    sizes.record_sent(&short);
    assert!(!sizes.may_be_behind(&long), "local applications extended it");
    sizes.shared(short.ino, Some(short.size), |_| false);
    let watch = sizes.watch(long.ino);
    sizes.record_sent(&long);
    sizes.shared(long.ino, Some(long.size), |_| false);
    assert!(sizes.may_be_behind(&long) && !sizes.may_be_behind(&short));
    watch.tell(|_| ready(Ok(()))).await.unwrap();
    sizes.shared(long.ino, None, |_| false);
    assert!(!sizes.may_be_behind(&long), "the end of a lease does not shrink the kernel's size");
    sizes.record_sent(&Attr { version: 3, ..short });
    assert!(sizes.may_be_behind(&Attr { version: 4, ..long }));
}

#[test]
fn full_table_keeps_the_lower_bounds_of_open_files() {
    let (sizes, [open, closed]) = (Sizes::default(), [0, 1].map(InodeId));
    for number in 0..=MAX_FILES as u64 {
        sizes.shared(InodeId(number), None, |ino| ino == open);
    }
    assert_eq!([open, closed].map(|ino| sizes.may_end_before(ino, 1)), [true, false]);
}

#[tokio::test]
async fn write_size_is_early_for_other_threads_until_sent_or_closed() {
    let (sizes, attr, [writer, other]) = (Sizes::default(), Attr { size: 7, ..attr() }, [1, 2]);
    sizes.writing(attr.ino, writer, 3);
    assert!(!sizes.may_be_early(&attr, other), "it was as long before");
    sizes.writing(attr.ino, writer, 7);
    sizes.closed(attr.ino, other);
    assert!(sizes.may_be_early(&attr, other) && !sizes.may_be_early(&attr, writer));
    sizes.closed(attr.ino, writer);
    assert!(!sizes.may_be_early(&attr, other));
    sizes.writing(attr.ino, writer, 7);
    let watch = sizes.watch(attr.ino);
    sizes.record_sent(&attr);
    sizes.record_sent(&Attr { size: 3, ..attr });
    watch.tell(|_| ready(Ok(()))).await.unwrap();
    assert!(!sizes.may_be_early(&attr, other));
}
