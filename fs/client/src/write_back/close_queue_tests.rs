use forebay_types::ShardId;

use super::*;
use crate::file::Files;

const STRIPE_BYTES: u64 = 1 << 20;

/// Closed files of one shard, each with `bytes` dirty bytes.
fn closed(shard: u16, bytes: usize) -> impl Iterator<Item = Arc<File>> {
    let files = Files::default();
    (1..).map(move |n| {
        let file = files.get(InodeId::new(ShardId(shard), n));
        file.lock().dirty.write(0, vec![7; bytes].into());
        file
    })
}

fn written(task: Task) -> WriteGroup {
    match task {
        Task::Write(next) => next,
        Task::Gather(until) => panic!("it waits for {:?}", until - Instant::now()),
        Task::End => panic!("it ends"),
    }
}

#[test]
fn few_small_files_wait_a_bounded_time_for_more() {
    let (close_queue, mut files) = (CloseQueue::default(), closed(1, 4096));
    assert!(close_queue.add(files.next().unwrap()), "a writer must be started");
    assert!(matches!(close_queue.next(&WriteGroup::default(), STRIPE_BYTES), Task::Gather(_)));
    assert!(!close_queue.add(files.next().unwrap()));
    assert!(matches!(close_queue.next(&WriteGroup::default(), STRIPE_BYTES), Task::End), "one is enough");
    close_queue.lock().writers = 1;
    close_queue.gathered();
    close_queue.lock().files.iter_mut().for_each(|closed| closed.since -= BATCH_WINDOW);
    let next = written(close_queue.next(&WriteGroup::default(), STRIPE_BYTES));
    assert_eq!((next.files.len(), next.bytes, close_queue.bytes()), (2, 8192, 8192));
    assert!(matches!(close_queue.next(&next, STRIPE_BYTES), Task::End));
    let waiting = close_queue.lock();
    assert_eq!((waiting.bytes, waiting.large, waiting.writers), (0, 0, 0));
}

#[test]
fn full_batch_starts_at_once_and_shards_do_not_mix() {
    let close_queue = CloseQueue::default();
    close_queue.add(closed(2, 4096).next().unwrap());
    assert!(matches!(close_queue.next(&WriteGroup::default(), STRIPE_BYTES), Task::Gather(_)));
    let begun = closed(1, 4096).take(limits::FILES_PER_COMMIT).filter(|file| close_queue.add(file.clone())).count();
    assert_eq!(begun, 2, "from as many on as fit");
    let first = written(close_queue.next(&WriteGroup::default(), STRIPE_BYTES));
    assert_eq!((first.files.len(), first.bytes), (1, 4096));
    let second = written(close_queue.next(&first, STRIPE_BYTES));
    assert_eq!(second.files.len(), limits::FILES_PER_COMMIT);
    assert!(matches!(close_queue.next(&second, STRIPE_BYTES), Task::End));
    // A large file justifies a stripe by itself.
    assert!(close_queue.add(closed(1, 1 << 19).next().unwrap()));
    assert_eq!(written(close_queue.next(&WriteGroup::default(), STRIPE_BYTES)).bytes, 1 << 19);
}

/// A queue with one file of 100 KiB in flight and a second one waiting, and further such files.
fn one_in_flight() -> (CloseQueue, WriteGroup, impl Iterator<Item = Arc<File>>) {
    let (close_queue, mut files) = (CloseQueue::default(), closed(1, 100 << 10));
    close_queue.lock().renamed = Some(Instant::now());
    assert!(close_queue.add(files.next().unwrap()));
    let first = written(close_queue.next(&WriteGroup::default(), STRIPE_BYTES));
    assert!(close_queue.add(files.next().unwrap()));
    // The window must not pass on a slow machine.
    close_queue.lock().files[0].since += Duration::from_secs(3600);
    assert!(matches!(close_queue.next(&WriteGroup::default(), STRIPE_BYTES), Task::Gather(_)));
    (close_queue, first, files)
}

#[test]
fn files_that_are_closed_during_a_write_share_the_next_stripe() {
    let (close_queue, first, files) = one_in_flight();
    assert!(files.take(3).all(|file| !close_queue.add(file)));
    assert_eq!(written(close_queue.next(&first, STRIPE_BYTES)).files.len(), 4);
}

#[test]
fn a_full_stripe_does_not_wait_for_the_write_in_flight() {
    let (close_queue, _first, mut files) = one_in_flight();
    assert_eq!(files.position(|file| close_queue.add(file)), Some(9));
    assert_eq!(written(close_queue.next(&WriteGroup::default(), STRIPE_BYTES)).files.len(), 10);
}

#[test]
fn a_stalled_write_delays_other_files_only_for_the_batch_window() {
    let (close_queue, _first, _) = one_in_flight();
    close_queue.lock().files[0].since = Instant::now() - BATCH_WINDOW;
    close_queue.gathered();
    assert_eq!(written(close_queue.next(&WriteGroup::default(), STRIPE_BYTES)).files.len(), 1);
}

#[test]
fn renames_are_expected_for_a_while_and_only_for_data_that_needs_a_stripe() {
    let close_queue = CloseQueue::default();
    assert!(!close_queue.expects_rename(ENOUGH_BYTES + 1));
    close_queue.lock().renamed = Some(Instant::now());
    assert!(close_queue.expects_rename(ENOUGH_BYTES + 1));
    assert!(!close_queue.expects_rename(ENOUGH_BYTES));
    close_queue.lock().renamed = Some(Instant::now() - RENAMES_EXPECTED_FOR);
    assert!(!close_queue.expects_rename(ENOUGH_BYTES + 1));
}
