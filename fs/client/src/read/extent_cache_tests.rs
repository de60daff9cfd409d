use forebay_types::{FileKind, InodeId, Location, Timestamp};

use super::*;

pub(crate) fn attr(version: u64, size: u64) -> Attr {
    let time = Timestamp { secs: 1, nanos: 0 };
    Attr {
        ino: InodeId(77),
        kind: FileKind::Regular,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        size,
        allocated_bytes: size,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        rdev: 0,
        generation: 1,
        version,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 0,
    }
}

/// A window of extents of 10 bytes each.
fn window(version: u64, from: u64, to: u64) -> KnownExtents {
    let extent = |at: u64| Extent { range: ByteRange::between(at, at + 10), location: Location::Hole };
    let extents = Arc::new((from..to).step_by(10).map(extent).collect());
    let class = LifetimeClass::Job;
    KnownExtents { range: ByteRange::between(from, to), attr: attr(version, 1000), class, extents }
}

#[test]
fn windows_of_one_version_are_cached_together() {
    let (mut extent_cache, budget) = (ExtentCache::default(), ExtentBudget::default());
    extent_cache.add(window(3, 0, 100), &budget);
    extent_cache.add(window(3, 500, 600), &budget);
    for (from, to, known) in [(0, 100, true), (20, 30, true), (90, 110, false), (500, 600, true), (499, 510, false)] {
        assert_eq!(extent_cache.find(3, ByteRange::between(from, to)).is_some(), known, "{from}..{to}");
    }
    assert!(extent_cache.find(4, ByteRange::between(0, 10)).is_none(), "the file has changed");
    extent_cache.add(window(4, 200, 300), &budget);
    assert!(
        extent_cache.find(3, ByteRange::between(0, 10)).is_none()
            && extent_cache.find(4, ByteRange::between(0, 10)).is_none()
    );
    assert!(extent_cache.find(4, ByteRange::between(200, 300)).is_some());
    extent_cache.clear();
    assert!(extent_cache.file().is_none() && budget.used_bytes() == 0);
}

#[test]
fn parts_are_clipped_to_the_range() {
    let known = window(1, 100, 200);
    let parts = |from, to| {
        let parts = known.parts(ByteRange::between(from, to));
        parts.map(|part| (part.range.offset, part.range.end())).collect::<Vec<_>>()
    };
    assert_eq!(parts(115, 135), [(115, 120), (120, 130), (130, 135)]);
    assert_eq!(parts(120, 130), [(120, 130)]);
    assert_eq!(parts(195, 300), [(195, 200)]);
    assert_eq!(parts(0, 50), []);
}

#[test]
fn a_range_may_span_adjacent_windows() {
    let (mut extent_cache, budget) = (ExtentCache::default(), ExtentBudget::default());
    [(0, 100), (100, 200), (210, 300)]
        .into_iter()
        .for_each(|(from, to)| extent_cache.add(window(1, from, to), &budget));
    let range = ByteRange::between(85, 115);
    let parts: Vec<u64> = extent_cache.find(1, range).unwrap().parts(range).map(|part| part.range.offset).collect();
    assert_eq!(parts, [85, 90, 100, 110]);
    assert!(extent_cache.find(1, ByteRange::between(85, 215)).is_none());
    assert_eq!(extent_cache.plan(1, ByteRange::between(85, 215)), ByteRange::between(200, 210));
}

/// Reads 4 KiB at pseudo-random offsets of a file with extents of one size. Returns the number of windows fetched.
fn read_randomly(cache: &mut ExtentCache, budget: &ExtentBudget, (size, extent_bytes): (u64, u64), reads: u64) -> u64 {
    let mut fetches = 0;
    for n in 0..reads {
        let read = ByteRange::new(n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32) % (size - 4096), 4096);
        while cache.find(1, read).is_none() {
            let asked = cache.plan(1, read);
            let starts = (asked.offset / extent_bytes..asked.end().min(size).div_ceil(extent_bytes)).take(4096);
            let extent = |n| Extent { range: ByteRange::new(n * extent_bytes, extent_bytes), location: Location::Hole };
            let extents: Vec<Extent> = starts.filter_map(|n| extent(n).clip(asked)).collect();
            let range = ByteRange::between(asked.offset, extents.last().unwrap().range.end());
            cache.add(
                KnownExtents { range, attr: attr(1, size), class: LifetimeClass::Job, extents: Arc::new(extents) },
                budget,
            );
            fetches += 1;
        }
        assert_eq!(cache.find(1, read).unwrap().parts(read).map(|part| part.range.len).sum::<u64>(), 4096);
    }
    fetches
}

#[test]
fn random_reads_cache_a_huge_map_in_few_replies() {
    for file in [(256 << 30, 1 << 20), (1 << 30, 4096), (100 << 30, 700_000)] {
        let (mut cache, budget) = (ExtentCache::default(), ExtentBudget::default());
        let fetches = read_randomly(&mut cache, &budget, file, 20_000);
        assert!(fetches <= 100 && budget.used_bytes() <= 64 << 20, "{file:?}: {fetches} fetches");
    }
}

#[test]
fn all_files_share_the_budget_and_a_window_in_use_stays() {
    let budget = ExtentBudget::new(4 << 20);
    let (mut hot, mut large) = (ExtentCache::default(), ExtentCache::default());
    assert_eq!(read_randomly(&mut hot, &budget, (64 << 20, 1 << 20), 1), 1);
    for n in 0..100 {
        let extents = Arc::new(vec![Extent { range: ByteRange::new(n, 1), location: Location::Hole }; 4096]);
        large.add(KnownExtents { extents, ..window(1, n * 10, n * 10 + 10) }, &budget);
        assert_eq!(read_randomly(&mut hot, &budget, (64 << 20, 1 << 20), 1), 0);
        assert!(budget.used_bytes() <= 4 << 20);
    }
    assert!(large.find(1, ByteRange::new(0, 1)).is_none() && large.find(1, ByteRange::new(990, 1)).is_some());
    drop((hot, large));
    assert_eq!(budget.used_bytes(), 0);
}
