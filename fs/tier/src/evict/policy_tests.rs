use forebay_types::{FileKind, InodeId};

use super::*;

const DAY: i64 = RELATIME_SECS;

fn at(secs: i64) -> Timestamp {
    Timestamp { secs, nanos: 0 }
}

fn file(atime: i64, mtime: i64, ctime: i64) -> Attr {
    Attr {
        ino: InodeId(1024),
        kind: FileKind::Regular,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        size: 1,
        allocated_bytes: 1,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: at(atime),
        mtime: at(mtime),
        ctime: at(ctime),
        btime: at(0),
        rdev: 0,
        generation: 0,
        version: 1,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 0,
    }
}

#[test]
fn idle_time_counts_reads_that_the_access_time_cannot_show() {
    let now = 10 * DAY;
    let cases = [
        ("written and never read", file(5, 5, 5), now, 0, 5),
        ("copied with old times", file(1, 1, now - 3), 0, 0, now - 3),
        ("read while this leader watched", file(DAY, 5, 5), 0, 0, DAY),
        ("read again within the day", file(DAY, 5, 5), 0, DAY + 7, DAY + 7),
        ("the leader began within that day", file(DAY, 5, 5), DAY + 9, 0, DAY + 9),
        ("the leader began later", file(DAY, 5, 5), now, 0, 2 * DAY),
        ("times set to the future", file(99 * DAY, 98 * DAY, 5), 20, 0, 20),
        ("changed by a clock that is ahead", file(0, 0, now + 9), 0, 0, now),
    ];
    for (what, attr, since, used, last) in cases {
        let observed = Observed { now: at(now), since: at(since), used: at(used) };
        assert_eq!(idle_s(&attr, observed), (now - last) as u64, "{what}");
    }
}

#[test]
fn selection_is_the_fewest_coldest_files() {
    let select = |wanted_bytes, max_files, freed| {
        let mut coldest = Coldest::new(wanted_bytes, max_files);
        for (idle_s, name) in [(5, "c"), (9, "a"), (1, "d"), (7, "b")] {
            coldest.offer(idle_s, 10, name);
        }
        coldest.freed(freed);
        coldest.into_files().concat()
    };
    assert_eq!([select(20, 9, 0), select(21, 9, 0), select(99, 9, 0)], ["ab", "abc", "abcd"]);
    assert_eq!([select(0, 9, 0), select(99, 2, 0), select(21, 9, 11)], ["", "ab", "a"]);
}

#[test]
fn evicted_space_counts_as_free_until_the_drives_report_it() {
    let marks = Watermarks { high_percent: 90, low_percent: 80 };
    let mut pressure = Pressure::default();
    assert_eq!(pressure.excess(0, marks, (900, 1000)), 0);
    assert_eq!(pressure.excess(0, marks, (950, 1000)), 150);
    pressure.freed(0, 150);
    assert_eq!(pressure.excess(1, marks, (950, 1000)), 0);
    assert_eq!(pressure.excess(FREED_WITHIN_MS, marks, (950, 1000)), 150);
    pressure.took_over(FREED_WITHIN_MS);
    assert_eq!(pressure.excess(FREED_WITHIN_MS, marks, (1000, 1000)), 0);
    assert_eq!(pressure.excess(2 * FREED_WITHIN_MS, marks, (1000, 1000)), 200);
}

#[test]
fn stored_policy_stays_readable() {
    let stored = r#"{"tier":1,"move_after_s":604800,"min_size_bytes":4096,
        "watermarks":{"high_percent":90,"low_percent":80},"paths":["/projects"]}"#;
    let policy: Policy = serde_json::from_str(stored).unwrap();
    assert_eq!((policy.tier, policy.min_size_bytes, policy.interval_ms()), (Some(TierId(1)), 4096, Some(3_600_000)));
    assert_eq!(policy.watermarks, Some(Watermarks { high_percent: 90, low_percent: 80 }));
    assert!(policy.is_due(604_800) && !policy.is_due(604_799) && policy.paths == ["/projects"]);
}

#[test]
fn evicted_bytes_count_until_their_snapshots_are_gone_and_the_drives_have_caught_up() {
    let mut retained = Retained::default();
    retained.evicted(FsId(5), 100);
    retained.evicted(FsId(7), 10);
    assert_eq!(retained.bytes(1_000_000, Some(FsId(5))), 110);
    assert_eq!(retained.bytes(2_000_000, Some(FsId(6))), 110);
    assert_eq!(retained.bytes(2_000_000 + FREED_WITHIN_MS, Some(FsId(6))), 10);
}
