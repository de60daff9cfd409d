use bytes::Bytes;
use forebay_types::{Cred, InodeId, Timestamp};

use super::*;
use crate::meta::{LoggedOp, XattrWhen};

fn set_xattr(name: &'static str) -> MutateOp {
    let (name, value) = (Bytes::from_static(name.as_bytes()), Bytes::new());
    MutateOp::SetXattr { ino: InodeId::ROOT, name, value, when: XattrWhen::Always }
}

#[test]
fn freezing_needs_level_2_also_inside_an_operation_log() {
    let logged = |op| LoggedOp { now: Timestamp::default(), ino: None, cred: Cred::ROOT, op };
    assert_eq!(set_xattr("user.a").level(), Level::ONE);
    assert_eq!(MutateOp::Logged { ops: vec![logged(set_xattr("user.a"))] }.level(), Level::ONE);
    let ops = vec![logged(set_xattr("user.a")), logged(set_xattr(frozen::XATTR))];
    assert_eq!(MutateOp::Logged { ops }.level(), Level::TWO);
}

#[test]
fn a_refusal_names_the_feature_and_the_remedy() {
    assert_eq!(Level::TWO.require(Level::TWO, "a policy"), Ok(()));
    let refusal = Level::ONE.require(Level::TWO, "a policy").unwrap_err().to_string();
    assert!(refusal.starts_with("a policy needs cluster level 2") && refusal.contains("upgrade finish"), "{refusal}");
}

#[test]
fn this_protocol_has_the_newest_level() {
    assert_eq!((Level::of_protocol(18), Level::of_protocol(crate::VERSION)), (Level::ONE, Level::NEWEST));
}
