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
    let mut extent_cache = ExtentCache::default();
    extent_cache.add(window(3, 0, 100));
    extent_cache.add(window(3, 500, 600));
    for (from, to, known) in [(0, 100, true), (20, 30, true), (90, 110, false), (500, 600, true), (499, 510, false)] {
        assert_eq!(extent_cache.find(3, ByteRange::between(from, to)).is_some(), known, "{from}..{to}");
    }
    assert!(extent_cache.find(4, ByteRange::between(0, 10)).is_none(), "the file has changed");
    extent_cache.add(window(4, 200, 300));
    assert!(
        extent_cache.find(3, ByteRange::between(0, 10)).is_none()
            && extent_cache.find(4, ByteRange::between(0, 10)).is_none()
    );
    assert!(extent_cache.find(4, ByteRange::between(200, 300)).is_some());
    extent_cache.clear();
    assert!(extent_cache.any().is_none());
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
fn memory_is_bounded() {
    let mut extent_cache = ExtentCache::default();
    let many = |from: u64| KnownExtents {
        extents: Arc::new(vec![Extent { range: ByteRange::between(from, from + 1), location: Location::Hole }; 30_000]),
        ..window(1, from, from + 10)
    };
    for n in 0..20 {
        extent_cache.add(many(n * 10));
        let kept: usize = extent_cache.by_offset.values().map(|known| known.extents.len()).sum();
        assert_eq!(kept, extent_cache.extents);
        assert!(kept <= EXTENTS_MAX);
        assert!(extent_cache.find(1, ByteRange::between(n * 10, n * 10 + 10)).is_some(), "the last is kept");
    }
    extent_cache.add(many(190));
    let kept: usize = extent_cache.by_offset.values().map(|known| known.extents.len()).sum();
    assert_eq!(kept, extent_cache.extents, "one that takes another's place counts once");
}
