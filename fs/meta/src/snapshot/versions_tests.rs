use forebay_types::{InodeId, ShardId};

use super::*;
use crate::key::StatePrefix;

const KEYS: Keys = Keys(StatePrefix::FIRST, ShardId(0));
const FS: FsId = FsId(255);
const UNTIL: FsId = FsId(0x8000_0100);

#[test]
fn version_keys_have_the_documented_layout() {
    let (ino, suffix) = (InodeId::ROOT, [0_u8, 0x80, 0, 1, 0]);
    let extent = [&KEYS.extent(FS.history(), ino, 9)[..], &suffix[..]].concat();
    assert_eq!(version_key(&KEYS.extent(FS, ino, 9), UNTIL).to_vec(), extent);
    let dentry = [&b"m\0\0vD\0\0\0\xff"[..], &ino.0.to_be_bytes()[..], &b"a"[..], &suffix[..]].concat();
    assert_eq!(version_key(&KEYS.dentry(FS, ino, b"a"), UNTIL).to_vec(), dentry);
}

#[test]
fn versions_sort_like_their_rows() {
    let ino = InodeId::ROOT;
    let names: [&[u8]; 5] = [b"a", b"a\x01", b"a\xff", b"b", b"\xff"];
    let dentries = names.map(|name| KEYS.dentry(FS, ino, name));
    let extents = [0, 1, 255, 256, u64::MAX].map(|offset| KEYS.extent(FS, ino, offset));
    for rows in [dentries, extents] {
        let (first, end) = KEYS.of_fs(rows[0][3], FS);
        let mut bounds = vec![first, end];
        for row in &rows {
            bounds.extend([row.clone(), key::after(row), Key::from_vec([&row[..], &[0][..]].concat())]);
        }
        for row in &rows {
            let version = version_key(row, UNTIL);
            assert_eq!(parse(&version), Some((row.clone(), UNTIL)));
            assert!(is_version(&version[3..]) && !is_version(&row[3..]));
            assert!(is_absent(row, &absent(row)) && is_sound(&version, &absent(row)));
            for at in &bounds {
                assert_eq!(version < bound(at), row < at, "{row:?} and {at:?}");
            }
        }
    }
}
