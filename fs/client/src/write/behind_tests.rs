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

fn written(task: Task) -> Next {
    match task {
        Task::Write(next) => next,
        Task::Gather(until) => panic!("it waits for {:?}", until - Instant::now()),
        Task::End => panic!("it ends"),
    }
}

#[test]
fn few_small_files_wait_a_bounded_time_for_more() {
    let (followers, mut files) = (Followers::default(), closed(1, 4096));
    assert!(followers.add(files.next().unwrap()), "somebody has to see to it");
    assert!(matches!(followers.next(&Next::default(), STRIPE_BYTES), Task::Gather(_)));
    assert!(!followers.add(files.next().unwrap()));
    assert!(matches!(followers.next(&Next::default(), STRIPE_BYTES), Task::End), "one is enough");
    followers.lock().writers = 1;
    followers.gathered();
    followers.lock().files.iter_mut().for_each(|closed| closed.since -= GATHERED_FOR);
    let next = written(followers.next(&Next::default(), STRIPE_BYTES));
    assert_eq!((next.files.len(), next.bytes, followers.bytes()), (2, 8192, 8192));
    assert!(matches!(followers.next(&next, STRIPE_BYTES), Task::End));
    let waiting = followers.lock();
    assert_eq!((waiting.bytes, waiting.large, waiting.writers), (0, 0, 0));
}

#[test]
fn full_batch_starts_at_once_and_shards_do_not_mix() {
    let followers = Followers::default();
    followers.add(closed(2, 4096).next().unwrap());
    assert!(matches!(followers.next(&Next::default(), STRIPE_BYTES), Task::Gather(_)));
    let begun = closed(1, 4096).take(limits::FILES_PER_COMMIT).filter(|file| followers.add(file.clone())).count();
    assert_eq!(begun, 2, "from as many on as fit");
    let first = written(followers.next(&Next::default(), STRIPE_BYTES));
    assert_eq!((first.files.len(), first.bytes), (1, 4096));
    let second = written(followers.next(&first, STRIPE_BYTES));
    assert_eq!(second.files.len(), limits::FILES_PER_COMMIT);
    // A large file justifies a stripe by itself.
    assert!(followers.add(closed(1, 1 << 16).next().unwrap()));
    assert_eq!(written(followers.next(&second, STRIPE_BYTES)).bytes, 1 << 16);
}
