use std::process::Command;

use forebay_wire::cluster::TierCredentials;
use futures::StreamExt;

use super::*;
use crate::Tier;
use crate::file::Entry;

#[tokio::test]
async fn a_listing_gives_the_group_neither_the_mask_nor_the_rights_of_another_group() {
    let dir = tempfile::tempdir().unwrap();
    let script = "umask 022; mkdir guest.d; touch guest denied team open; chmod go= guest*; chmod 640 team
        setfacl -m u:4242:rX guest*; setfacl -m u:4242:- denied";
    assert!(Command::new("sh").args(["-ec", script]).current_dir(dir.path()).status().unwrap().success());
    let tier = Tier::open(&format!("file://{}", dir.path().display()), "", "", &TierCredentials::default()).unwrap();
    let describe = |entry| match entry {
        Ok(Entry::Object(object)) => format!("{} {:o}", object.key, object.mode_limit()),
        Ok(Entry::Directory { key, mode, .. }) => format!("{key} {mode:o}"),
        other => panic!("{other:?}"),
    };
    let mut found: Vec<String> = tier.directory().unwrap().entries("", None).map(describe).collect().await;
    found.sort();
    assert_eq!(found, ["denied 600", "guest 600", "guest.d 700", "open 644", "team 640"]);
    assert_eq!(tier.head("guest").await.unwrap().mode_limit(), 0o600);
    let passed = crate::file::path::step(&std::fs::File::open(dir.path()).unwrap().into(), "guest.d").unwrap();
    assert_eq!(copy_mode(&passed, &dir.path().join("guest.d").metadata().unwrap(), None).unwrap(), 0o700);

    for (name, other_group, mode) in [("team", 0, 0o640), ("team", 1, 0o600), ("open", 1, 0o644)] {
        let file = std::fs::File::open(dir.path().join(name)).unwrap();
        let meta = file.metadata().unwrap();
        let user = TierUser { uid: 1000, gid: meta.gid() + other_group, groups: vec![meta.gid()] };
        assert_eq!(copy_mode(&file, &meta, Some(&user)).unwrap(), mode, "{name}");
    }
}

#[test]
fn names_in_an_nfs4_acl_close_the_classes_that_they_may_be_in() {
    let acl = |entries: &[(u32, u32, &str)]| {
        let mut value = (entries.len() as u32).to_be_bytes().to_vec();
        for (kind, flags, who) in entries {
            value.extend([*kind, *flags, 1, who.len() as u32].into_iter().flat_map(u32::to_be_bytes));
            value.extend(who.bytes());
            value.resize(value.len().next_multiple_of(4), 0);
        }
        value
    };
    let plain = acl(&[(0, 0, "OWNER@"), (NFS4_DENY, 0x40, "GROUP@"), (0, 0, "EVERYONE@"), (0, 0xb, "later")]);
    assert_eq!(nfs4_limit(&plain), Some(0o777));
    assert_eq!(nfs4_limit(&acl(&[(0, 0, "OWNER@"), (0, 0, "guest@org")])), Some(0o707));
    assert_eq!(nfs4_limit(&acl(&[(NFS4_DENY, 0, "4242"), (0, 0, "EVERYONE@")])), Some(0o700));
    assert!((0..plain.len()).all(|len| nfs4_limit(&plain[..len]).is_none()));
}
