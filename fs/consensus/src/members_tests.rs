use forebay_golden::Golden;
use forebay_wire::raft::RaftEntry;

use super::*;

#[test]
fn members_are_written_as_in_release_0_1_0_and_read_in_both_forms() {
    let members = Members { voters: vec![HostId(1), HostId(2)], learners: vec![HostId(3)] };
    assert_eq!(decode_members(&[2, 1, 2, 1, 3]), Ok(members.clone()));
    assert_eq!(decode_members(&[0, 0]), Ok(Members::default()));
    assert_eq!(encode_members(&members), [2, 1, 2, 1, 3]);
    assert_eq!(decode_members(&[0, 1, 2, 1, 2, 1, 3]), Ok(members));
    assert_eq!(decode_members(&encode_members(&Members::default())), Ok(Members::default()));
}

#[test]
fn members_of_a_later_version_are_refused() {
    assert_eq!(decode_members(&[0, 2, 1, 1, 0]), Err(FormatError::Version(2)));
}

#[test]
fn golden_bytes() {
    let mut golden = Golden::open();
    let versioned = |members: &Members| [vec![VERSIONED, VERSION], encode_members(members)].concat();
    golden.check("members", versioned, decode_members);
    let encode = |entry: &RaftEntry| crate::log::encode(&crate::codec::entry_in(entry.clone()));
    golden.check("log entry", encode, |bytes| stored::decode(1, bytes).map(|(entry, _)| entry));
    golden.finish();
}
