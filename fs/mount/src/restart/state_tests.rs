use forebay_golden::{Golden, samples};

use super::*;

#[test]
fn golden_bytes() {
    let mut golden = Golden::open();
    golden.check("restart state", encode, decode);
    golden.finish();
}

#[test]
fn a_cut_state_or_one_of_a_later_version_is_refused() {
    let mut bytes = encode(&samples::<Saved>()[0]);
    assert!((0..bytes.len()).all(|len| decode(&bytes[..len]).is_err()));
    bytes[0] = VERSION + 1;
    assert_eq!(decode(&bytes).err(), Some(FormatError::Version(VERSION + 1)));
    assert_eq!(check_version(VERSION + 1), Err(FormatError::Version(VERSION + 1)));
}

#[test]
fn a_path_need_not_be_text() {
    let path = Path::new(OsStr::from_bytes(b"/mnt/\xff"));
    assert_eq!(SavedPath::of(path).path(), path);
}
