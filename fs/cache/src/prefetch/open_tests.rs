use super::*;

const DIR: InodeId = InodeId::ROOT;

fn file(n: u64) -> InodeId {
    InodeId::new(ShardId(0), 100 + n)
}

fn name(n: u64) -> Bytes {
    n.to_string().into()
}

/// Simulates a lookup and an open that both needed an RPC.
fn read(ahead: &mut OpenPrefetcher, n: u64) -> Option<OpenPrefetchRequest> {
    ahead.found(DIR, &name(n), file(n));
    ahead.opened(file(n), &Cred::ROOT)
}

#[test]
fn second_open_starts_one_prefetch_at_a_time() {
    let mut ahead = OpenPrefetcher::default();
    assert_eq!(ahead.opened(file(1), &Cred::ROOT), None, "the file's name is unknown");
    assert_eq!(read(&mut ahead, 1), None);
    let next = read(&mut ahead, 2).unwrap();
    let (cred, limit) = (Cred::ROOT, limits::FILES_PER_OPENING as u32);
    assert_eq!(next, OpenPrefetchRequest { cred, dir: DIR, after: name(2), limit, heard: 0 });
    for n in 3..5 {
        assert_eq!(read(&mut ahead, n), None, "the shard is being asked");
    }
    let more = ahead.ended(&next, 7, true).unwrap();
    assert_eq!((&more.after, more.heard), (&name(3), 7));
    assert_eq!(ahead.ended(&more, 8, true), None);
}

#[test]
fn unused_prefetches_exhaust_the_credit() {
    let mut ahead = OpenPrefetcher::default();
    let (mut opened, reads) = (0, 100_000);
    for n in (0..reads).map(|n| n * 1000) {
        if let Some(next) = read(&mut ahead, n) {
            let files: Vec<InodeId> = (1..=u64::from(next.limit)).map(|more| file(n + more)).collect();
            ahead.received(n, &files);
            ahead.ended(&next, n, true);
            opened += next.limit;
        }
    }
    assert!(opened <= CREDIT + reads as u32 * MISS_CREDIT, "{opened} for {reads} reads");
    let next = (0..).find_map(|n| read(&mut ahead, n)).unwrap();
    ahead.received(u64::MAX, &[file(1), file(2)]);
    ahead.ended(&next, u64::MAX, true);
    let before = ahead.credit;
    ahead.used(file(1));
    ahead.used(file(1));
    ahead.used(file(3));
    assert_eq!(ahead.credit, before + HIT_CREDIT, "one was of use, once");
}

#[test]
fn reader_of_a_whole_directory_misses_only_twice() {
    const FILES: u64 = 10_000;
    let mut ahead = OpenPrefetcher::default();
    let (mut opened_to, mut misses, mut requests) = (0, 0, 0);
    for n in 1..=FILES {
        let next = if n <= opened_to { ahead.used(file(n)) } else { read(&mut ahead, n) };
        misses += u64::from(n > opened_to);
        let Some(next) = next else { continue };
        let after = opened_to.max(n);
        assert_eq!(next.after, name(after));
        (opened_to, requests) = (FILES.min(after + u64::from(next.limit)), requests + 1);
        let files: Vec<InodeId> = (after + 1..=opened_to).map(file).collect();
        ahead.plan_sequel(&next, n, files.len(), &name(opened_to));
        ahead.received(n, &files);
        assert_eq!(ahead.ended(&next, n, true), None);
    }
    assert_eq!((misses, requests), (2, (FILES - 2).div_ceil(limits::FILES_PER_OPENING as u64)));
}

#[test]
fn sequel_needs_a_large_batch_and_enough_hits() {
    for (count, hits) in [(SEQUEL_FILES - 1, SEQUEL_FILES - 1), (SEQUEL_FILES, SEQUEL_HITS as usize - 1)] {
        let mut ahead = OpenPrefetcher::default();
        read(&mut ahead, 1);
        let next = read(&mut ahead, 2).unwrap();
        let files: Vec<InodeId> = (3..).take(count).map(file).collect();
        ahead.plan_sequel(&next, 7, count, &name(2 + count as u64));
        ahead.received(7, &files);
        ahead.ended(&next, 7, true);
        // A repeated open is no further hit.
        for file in files[..hits].iter().chain(&files[..hits]) {
            assert_eq!(ahead.used(*file), None);
        }
    }
}

#[test]
fn hits_before_the_request_has_ended_start_the_sequel() {
    let mut ahead = OpenPrefetcher::default();
    read(&mut ahead, 1);
    let next = read(&mut ahead, 2).unwrap();
    let files: Vec<InodeId> = (3..=100).map(file).collect();
    ahead.plan_sequel(&next, 7, files.len(), &name(100));
    ahead.received(7, &files);
    for file in files {
        assert_eq!(ahead.used(file), None, "the first request is still in flight");
    }
    let sequel = ahead.ended(&next, 7, true).unwrap();
    assert_eq!((sequel.after, sequel.heard), (name(100), 7));
}

#[test]
fn lost_reply_triggers_a_cleanup_request() {
    let mut ahead = OpenPrefetcher::default();
    read(&mut ahead, 1);
    let next = read(&mut ahead, 2).unwrap();
    assert_eq!(ahead.unheard(), None);
    ahead.ended(&next, 7, false);
    let tidy = OpenPrefetchRequest { cred: Cred::ROOT, dir: DIR, after: Bytes::new(), limit: 0, heard: 0 };
    assert_eq!(ahead.unheard(), Some(tidy.clone()));
    assert_eq!(ahead.unheard(), None, "it is being asked");
    ahead.ended(&tidy, 8, false);
    assert_eq!(ahead.unheard(), Some(tidy.clone()));
    ahead.ended(&tidy, 9, true);
    assert_eq!(ahead.unheard(), None);
}
