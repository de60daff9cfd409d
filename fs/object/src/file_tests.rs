use std::os::unix::fs::{PermissionsExt, symlink};

use forebay_wire::cluster::TierCredentials;
use futures::stream::{self, StreamExt};

use crate::{Modes, PutMode, Tier};

use super::*;

fn tier() -> (tempfile::TempDir, Tier) {
    let dir = tempfile::tempdir().unwrap();
    let tier = Tier::open(&format!("file://{}", dir.path().display()), "", "", &TierCredentials::default()).unwrap();
    (dir, tier)
}

async fn put(tier: &Tier, key: &str, data: &str, mode: PutMode) -> Result<ObjectMeta, TierError> {
    let chunks: Vec<_> = data.as_bytes().chunks(3).map(|c| Ok(Bytes::copy_from_slice(c))).collect();
    tier.put(key, stream::iter(chunks), None, mode, None).await
}

async fn list(tier: &Tier, prefix: &str, user: Option<&TierUser>) -> Vec<Result<String, TierError>> {
    let mut keys: Vec<_> = tier.list(prefix, user).map(|found| found.map(|meta| meta.key)).collect().await;
    keys.sort_by_key(|key| format!("{key:?}"));
    keys
}

fn ok(keys: &[&str]) -> Vec<Result<String, TierError>> {
    keys.iter().map(|key| Ok((*key).to_owned())).collect()
}

/// A user that owns none of the test files and is in none of their groups.
fn stranger() -> TierUser {
    TierUser { uid: 54_321, gid: 54_321, groups: vec![54_322] }
}

fn chmod(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

#[tokio::test]
async fn put_head_read_list_and_delete() {
    let (dir, tier) = tier();
    let meta = put(&tier, "a b/ü%20/c", "hello world", PutMode::Create).await.unwrap();
    assert_eq!((meta.key.as_str(), meta.size_bytes), ("a b/ü%20/c", 11));
    assert_eq!(std::fs::read(dir.path().join("a b/ü%20/c")).unwrap(), b"hello world");
    assert_eq!(tier.head(&meta.key).await.unwrap(), meta);
    let read = |offset, len| tier.get_range(&meta.key, &meta.etag, ByteRange::new(offset, len));
    assert_eq!(read(6, 5).await.unwrap(), "world");
    assert_eq!(read(11, 0).await.unwrap(), "");
    assert!(matches!(read(6, 6).await, Err(TierError::Invalid { .. })));
    put(&tier, "empty", "", PutMode::Create).await.unwrap();
    assert_eq!(list(&tier, "", None).await, ok(&["a b/ü%20/c", "empty"]));
    assert_eq!(list(&tier, "a b", None).await, ok(&["a b/ü%20/c"]));
    tier.delete(vec![meta.key.clone(), "never/was".into()]).await.unwrap();
    assert!(matches!(tier.head(&meta.key).await, Err(TierError::Missing { url }) if url.ends_with("a b/ü%20/c")));
    assert_eq!(list(&tier, "", None).await, ok(&["empty"]));
    assert!(matches!(&list(&tier, "nowhere", None).await[..], [Err(TierError::Missing { .. })]));
}

#[tokio::test]
async fn create_does_not_replace_and_overwrite_does() {
    let (dir, tier) = tier();
    let first = put(&tier, "d/k", "one", PutMode::Create).await.unwrap();
    assert!(matches!(put(&tier, "d/k", "two", PutMode::Create).await, Err(TierError::Exists { .. })));
    assert_eq!(tier.get_range("d/k", &first.etag, ByteRange::new(0, 3)).await.unwrap(), "one");
    let second = put(&tier, "d/k", "two", PutMode::Overwrite).await.unwrap();
    assert_ne!(first.etag, second.etag);
    let error = tier.get_range("d/k", &first.etag, ByteRange::new(0, 3)).await.unwrap_err();
    assert!(
        matches!(error, TierError::Changed { expected, found, .. } if (&expected, &found) == (&first.etag, &second.etag))
    );
    assert_eq!(std::fs::read_dir(dir.path().join("d")).unwrap().count(), 1, "nothing hidden is left");
}

#[tokio::test]
async fn a_write_that_fails_halfway_leaves_nothing() {
    let (dir, tier) = tier();
    let broken = TierError::Invalid { reason: "the source broke".into() };
    let data = stream::iter([Ok(Bytes::from_static(b"half")), Err(broken.clone())]);
    assert_eq!(tier.put("k", data, None, PutMode::Overwrite, None).await, Err(broken));
    // The same holds for a cancelled write.
    let never = stream::iter([Ok(Bytes::from_static(b"half"))]).chain(stream::pending());
    let put = tier.put("k", never, None, PutMode::Overwrite, None);
    assert!(tokio::time::timeout(Duration::from_millis(50), put).await.is_err());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn symlinks_special_files_and_temp_files_are_absent() {
    let (dir, tier) = tier();
    let outside = tempfile::tempdir().unwrap();
    std::fs::write(outside.path().join("secret"), "x").unwrap();
    symlink(outside.path(), dir.path().join("out")).unwrap();
    symlink(outside.path().join("secret"), dir.path().join("file")).unwrap();
    std::fs::write(dir.path().join(format!("{TEMP_PREFIX}1")), "x").unwrap();
    nix::unistd::mkfifo(&dir.path().join("fifo"), nix::sys::stat::Mode::S_IRUSR).unwrap();
    assert_eq!(list(&tier, "", None).await, []);
    for key in ["out/secret", "file", "fifo", ".forebay-part.1", "../x", "a//b", "a/", "/a", "./a"] {
        assert!(tier.head(key).await.is_err(), "{key}");
    }
    for key in ["out/new", "../new", "a/../../new", ".forebay-part.2", ""] {
        assert!(put(&tier, key, "x", PutMode::Overwrite).await.is_err(), "{key}");
    }
    // A put replaces a symlink instead of following it.
    put(&tier, "file", "mine", PutMode::Overwrite).await.unwrap();
    assert_eq!(std::fs::read(outside.path().join("secret")).unwrap(), b"x");
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn non_utf8_name_is_an_error_item_in_the_listing() {
    use std::os::unix::ffi::OsStrExt;
    let (dir, tier) = tier();
    std::fs::write(dir.path().join(std::ffi::OsStr::from_bytes(b"\xff\xfe")), "x").unwrap();
    std::fs::write(dir.path().join("fine"), "x").unwrap();
    let found = list(&tier, "", None).await;
    assert!(matches!(&found[..], [Err(TierError::BadName { .. }), Ok(key)] if key == "fine"), "{found:?}");
}

#[tokio::test]
async fn large_listing_is_streamed() {
    let (dir, tier) = tier();
    for i in 0..3000 {
        std::fs::write(dir.path().join(i.to_string()), "").unwrap();
    }
    assert_eq!(tier.list("", None).take(10).count().await, 10);
    assert_eq!(tier.list("", None).count().await, 3000);
}

#[tokio::test]
async fn reads_respect_file_modes() {
    let (dir, tier) = tier();
    let user = stranger();
    for key in ["open/a", "open/secret", "closed/b", "blind/c"] {
        put(&tier, key, "x", PutMode::Create).await.unwrap();
    }
    chmod(dir.path(), 0o755);
    for (path, mode) in
        [("open", 0o755), ("open/a", 0o644), ("open/secret", 0o600), ("closed", 0o700), ("blind", 0o711)]
    {
        chmod(&dir.path().join(path), mode);
    }
    let may = |prefix, write| tier.check_access(&user, prefix, write);
    for prefix in ["", "open", "open/a", "blind/c"] {
        assert_eq!(may(prefix, false).await, Ok(()), "{prefix}");
    }
    for prefix in ["open/secret", "closed", "closed/b", "blind"] {
        assert!(matches!(may(prefix, false).await, Err(TierError::Forbidden { .. })), "{prefix}");
    }
    assert!(matches!(may("open/nothing", false).await, Err(TierError::Missing { .. })));
    let found = list(&tier, "open", Some(&user)).await;
    assert!(matches!(&found[..], [Err(TierError::Forbidden { reason, .. }), Ok(_)] if reason.contains("mode 0600")));
    let member = TierUser { groups: vec![std::fs::metadata(dir.path()).unwrap().gid()], ..stranger() };
    chmod(&dir.path().join("closed"), 0o750);
    assert_eq!(tier.check_access(&member, "closed", false).await, Ok(()));
    chmod(&dir.path().join("closed"), 0o705);
    assert!(tier.check_access(&member, "closed", false).await.is_err(), "the group's bits count, not the others'");
}

#[tokio::test]
async fn writes_respect_file_modes() {
    let (dir, tier) = tier();
    let user = stranger();
    chmod(dir.path(), 0o755);
    for (name, mode) in [("mine", 0o777), ("shared", 0o1777), ("theirs", 0o755)] {
        std::fs::create_dir(dir.path().join(name)).unwrap();
        chmod(&dir.path().join(name), mode);
    }
    std::fs::write(dir.path().join("shared/kept"), "x").unwrap();
    assert_eq!(tier.check_access(&user, "mine/new/dirs", true).await, Ok(()));
    for prefix in ["theirs", "theirs/new", "", "new"] {
        assert!(matches!(tier.check_access(&user, prefix, true).await, Err(TierError::Forbidden { .. })), "{prefix}");
    }
    for key in ["theirs/new/k", "new", "shared/kept"] {
        let data = stream::iter([Ok(Bytes::from_static(b"x"))]);
        let refused = tier.put(key, data, None, PutMode::Overwrite, Some(&user)).await;
        assert!(matches!(refused, Err(TierError::Forbidden { .. })), "{key}: {refused:?}");
    }
}

#[tokio::test]
async fn files_written_for_a_user_are_owned_by_the_user() {
    if !nix::unistd::geteuid().is_root() {
        forebay_skip::skip!("root", "only root can act as another user");
    }
    let (dir, tier) = tier();
    let user = stranger();
    chmod(dir.path(), 0o777);
    let data = stream::iter([Ok(Bytes::from_static(b"x"))]);
    tier.put("new/dir/k", data, None, PutMode::Create, Some(&user)).await.unwrap();
    for path in ["new", "new/dir", "new/dir/k"] {
        let meta = std::fs::metadata(dir.path().join(path)).unwrap();
        assert_eq!((meta.uid(), meta.gid()), (user.uid, user.gid), "{path}");
    }
}

#[test]
fn invalid_tier_urls_are_rejected() {
    for url in ["file://relative", "http://x", "s3://", "/dir", "s3://b/../c"] {
        let error = Tier::open(url, "", "", &TierCredentials::default()).unwrap_err();
        assert!(matches!(error, TierError::Invalid { .. }), "{url}");
    }
    let tier = Tier::open("file:///data/cold/", "", "", &TierCredentials::default()).unwrap();
    assert_eq!((tier.url("a/b"), tier.url("")), ("file:///data/cold/a/b".into(), "file:///data/cold".into()));
    let credentials = TierCredentials { access_key: "key".into(), secret_key: "hush".into() };
    let tier = Tier::open("s3://bucket/pre/fix", "http://127.0.0.1:1", "", &credentials).unwrap();
    assert_eq!(tier.url("a"), "s3://bucket/pre/fix/a");
    assert!(!format!("{tier:?}").contains("hush"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_user_writes_share_a_new_directory() {
    if !nix::unistd::geteuid().is_root() {
        forebay_skip::skip!("root", "only root can act as another user");
    }
    let (dir, tier) = tier();
    chmod(dir.path(), 0o1777);
    for round in 0..20 {
        let keys: Vec<String> = (0..16).map(|n| format!("{round}/new/{n}")).collect();
        let user = stranger();
        let put = |key: &String| {
            let data = stream::iter([Ok(Bytes::from_static(b"x"))]);
            let (tier, key, user) = (tier.clone(), key.clone(), user.clone());
            tokio::spawn(async move { tier.put(&key, data, None, PutMode::Create, Some(&user)).await })
        };
        let puts: Vec<_> = keys.iter().map(put).collect();
        for put in puts {
            put.await.unwrap().unwrap();
        }
    }
    assert_eq!(list(&tier, "", None).await.len(), 20 * 16);
}

fn mode_of(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().mode() & 0o7777
}

async fn put_as(tier: &Tier, key: &str, user: Option<&TierUser>, modes: Modes) -> Result<ObjectMeta, TierError> {
    let data = stream::iter([Ok(Bytes::from_static(b"x"))]);
    tier.put_with_modes(key, data, None, PutMode::Create, user, modes).await
}

#[tokio::test]
async fn modes_are_kept_and_an_open_directory_does_not_publish_a_private_file() {
    let (dir, tier) = tier();
    let modes = |file, directories: &[u16]| Modes { file, directories: directories.to_vec(), ..Modes::default() };
    put_as(&tier, "a/b/c/tool", None, modes(0o4775, &[0o700, 0o550])).await.unwrap();
    let found = ["a", "a/b", "a/b/c", "a/b/c/tool"].map(|path| mode_of(&dir.path().join(path)));
    assert_eq!(found, [0o755, 0o700, 0o750, 0o775]);
    put_as(&tier, "a/secret", None, modes(0o644, &[0o700])).await.unwrap();
    assert_eq!((mode_of(&dir.path().join("a")), mode_of(&dir.path().join("a/secret"))), (0o755, 0o600));
    put_as(&tier, "a/names/f", None, modes(0o644, &[0o700, 0o755])).await.unwrap();
    assert_eq!(mode_of(&dir.path().join("a/names")), 0o700);
}

#[tokio::test]
async fn only_a_default_acl_or_set_group_id_shares_new_entries() {
    let (dir, tier) = tier();
    let shared = async |key| tier.directory().unwrap().shared_bits(key).await.unwrap();
    put(&tier, "open/f", "x", PutMode::Create).await.unwrap();
    chmod(dir.path(), 0o2777);
    assert_eq!([shared("new/below").await, shared("open/new").await, shared("open/f").await], [0o070, 0, 0]);
    let set = std::process::Command::new("setfacl").args(["-dm", "g::-,u:7:rx,o::r"]).arg(dir.path()).status();
    assert!(set.unwrap().success());
    assert_eq!(shared("").await, 0o054);
}

#[tokio::test]
async fn a_tier_behind_a_symlink_has_the_real_urls_of_its_target() {
    let (dir, tier) = tier();
    symlink(".", dir.path().join("alias")).unwrap();
    let alias = Arc::new(FileTier::open(dir.path().join("alias").to_str().unwrap()).unwrap());
    assert_eq!(alias.real_urls("a/b").await, tier.directory().unwrap().real_urls("a/b/").await);
}

#[tokio::test]
async fn evicted_data_is_closed_to_users() {
    let (dir, tier) = tier();
    chmod(dir.path(), 0o777);
    put(&tier, ".forebay-evicted/1/old", "x", PutMode::Create).await.unwrap();
    let private = Modes { file: 0o600, directories: vec![0o700; 2], ..Modes::default() };
    put_as(&tier, ".forebay-evicted/1/new", None, private).await.unwrap();
    assert_eq!(mode_of(&dir.path().join(".forebay-evicted")), 0o700);
    assert_eq!(list(&tier, "", Some(&stranger())).await, []);
    let s3 = Tier::open("s3://bucket", "http://127.0.0.1:1", "", &TierCredentials::default()).unwrap();
    for tier in [tier, s3] {
        let read = tier.check_access(&stranger(), ".forebay-evicted/1/old", false).await;
        let written = put_as(&tier, ".forebay-evicted/1/k", Some(&stranger()), Modes::default()).await.map(drop);
        assert!(matches!((read, written), (Err(TierError::Forbidden { .. }), Err(TierError::Forbidden { .. }))));
    }
}

#[tokio::test]
async fn acl_entries_for_named_users_apply() {
    if !nix::unistd::geteuid().is_root() {
        forebay_skip::skip!("root", "only root can act as another user");
    }
    let (dir, tier) = tier();
    chmod(dir.path(), 0o711);
    for key in ["granted/f", "denied/f"] {
        put(&tier, key, "x", PutMode::Create).await.unwrap();
    }
    chmod(&dir.path().join("granted"), 0o700);
    for (name, entry) in [("granted", "u:54321:rwx"), ("denied", "u:54321:---")] {
        let set = std::process::Command::new("setfacl").args(["-m", entry]).arg(dir.path().join(name)).status();
        assert!(set.unwrap().success());
    }
    let user = stranger();
    assert_eq!(list(&tier, "granted", Some(&user)).await, ok(&["granted/f"]));
    let written = put_as(&tier, "granted/new", Some(&user), Modes::default()).await.unwrap();
    assert_eq!(tier.as_user(Some(&user)).head("granted/new").await.unwrap(), written);
    assert!(matches!(tier.check_access(&user, "denied", false).await, Err(TierError::Forbidden { .. })));
    assert!(matches!(tier.as_user(Some(&user)).head("denied/f").await, Err(TierError::Forbidden { .. })));
    assert!(tier.head("denied/f").await.is_ok(), "the threads are the operator's again");
}

#[test]
fn a_squashed_root_reads_private_files_as_their_owner() {
    if !nix::unistd::geteuid().is_root() {
        forebay_skip::skip!("root", "only root can act as another user");
    }
    let dir = tempfile::tempdir().unwrap();
    chmod(dir.path(), 0o755);
    std::fs::create_dir(dir.path().join("d")).unwrap();
    std::fs::write(dir.path().join("d/f"), "x").unwrap();
    for (path, mode) in [("d", 0o700), ("d/f", 0o600)] {
        std::os::unix::fs::chown(dir.path().join(path), Some(stranger().uid), None).unwrap();
        chmod(&dir.path().join(path), mode);
    }
    let _squashed = identity::assume(Some(&TierUser { uid: 65_534, gid: 65_534, groups: Vec::new() })).unwrap();
    assert!(std::fs::read(dir.path().join("d/f")).is_err());
    let tier = FileTier::open(dir.path().to_str().unwrap()).unwrap();
    assert_eq!(io::read_to_string(tier.open_file("d/f").unwrap().0).unwrap(), "x");
}

fn shell(dir: &Path, script: &str) {
    assert!(std::process::Command::new("sh").args(["-ec", script]).current_dir(dir).status().unwrap().success());
}

#[tokio::test]
async fn reads_survive_a_copy_or_restore_but_not_a_replacement() {
    let (dir, tier) = tier();
    shell(dir.path(), "mkdir d; echo a >d/a; echo b >d/b; touch -d @1500000000.123456789 d/a; touch -d @15 d/b");
    let (a, b) = (tier.head("d/a").await.unwrap(), tier.head("d/b").await.unwrap());
    let released = a.etag.rsplit_once('-').unwrap().0;
    let read = |key, etag| tier.get_range(key, etag, ByteRange::new(0, 1));
    shell(dir.path(), "echo c >c; touch -d @15 c; mv d/b kept; mv c d/b");
    assert!(matches!(read("d/b", &b.etag).await, Err(TierError::Changed { .. })), "whole seconds prove nothing");
    for copy in ["mv kept d/b; cp -a d e; mv d old; mv e d", "tar --format=gnu -cf t d; mv d older; tar xf t"] {
        shell(dir.path(), copy);
        for (key, etag, data) in [("d/a", a.etag.as_str(), "a"), ("d/a", released, "a"), ("d/b", b.etag.as_str(), "b")]
        {
            assert_eq!(read(key, etag).await.unwrap(), data, "{copy}");
        }
    }
    if nix::unistd::geteuid().is_root() {
        shell(dir.path(), "chown 54321 d/a");
        assert!(matches!(read("d/a", &a.etag).await, Err(TierError::Changed { .. })), "it is another user's file");
    } else {
        forebay_skip::skipped("root", "only root can change a file's owner");
    }
    shell(dir.path(), "echo x >d/b");
    assert!(matches!(read("d/b", &b.etag).await, Err(TierError::Changed { .. })));
    let evicted = put(&tier, ".forebay-evicted/1/k", "only", PutMode::Create).await.unwrap();
    shell(dir.path(), "mv .forebay-evicted gone; cp -r gone .forebay-evicted");
    assert_eq!(read(".forebay-evicted/1/k", &evicted.etag).await.unwrap(), "o");
}

/// The ETags of release 0.1.0 have no owner, and a recall reads as root.
#[tokio::test]
async fn private_file_in_the_place_of_an_old_import_is_read_only_for_its_owner() {
    let (dir, tier) = tier();
    shell(dir.path(), "echo a >mine; echo b >secret; chmod 600 secret; touch -d @1500000000.123456789 mine secret");
    let released = Vec::from_iter(tier.head("mine").await.unwrap().etag.split('-').take(3)).join("-");
    shell(dir.path(), "mv secret mine");
    let owner = nix::unistd::geteuid().as_raw();
    for etag in [released.clone(), with_owner(&released, owner + 1).unwrap()] {
        assert!(matches!(tier.get_range("mine", &etag, ByteRange::new(0, 1)).await, Err(TierError::Changed { .. })));
    }
    assert_eq!(
        tier.get_range("mine", &with_owner(&released, owner).unwrap(), ByteRange::new(0, 1)).await.unwrap(),
        "b"
    );
}

#[tokio::test]
async fn links_resolve_only_inside_the_tier_and_as_the_user() {
    let (dir, tier) = tier();
    let outside = tempfile::tempdir().unwrap();
    symlink(outside.path(), dir.path().join("away")).unwrap();
    shell(
        dir.path(),
        "chmod 755 .; mkdir -m 755 a; mkdir -m 700 closed; touch a/f closed/f; ln -s a b; ln -s ../b/f a/rel
        ln -s $PWD/b a/abs; ln -s .. up; ln -s loop loop; ln -s none dangling; ln -s closed/f secret",
    );
    let resolve = |key| tier.as_user(Some(&stranger())).directory().unwrap().resolve(key);
    for (key, to) in [("a/f", "a/f"), ("a/rel", "a/f"), ("a/abs", "a"), ("b/abs/rel", "a/f")] {
        assert_eq!(resolve(key).await.unwrap().as_deref(), Some(to), "{key}");
    }
    for key in ["away", "up", "loop", "dangling", "secret", "a/f/x"] {
        assert_eq!(resolve(key).await, Ok(None), "{key}");
    }
}

#[tokio::test]
async fn links_and_directories_are_written_and_listed() {
    let (_dir, tier) = tier();
    let files = tier.directory().unwrap();
    let link = |target: &str, mode| files.clone().put_link("d/l\r", target.into(), mode, vec![0o750]);
    assert_eq!((link("x", PutMode::Create).await, link("x", PutMode::Create).await), (Ok(true), Ok(true)));
    assert!(matches!(link("y", PutMode::Create).await, Err(TierError::Exists { .. })));
    assert_eq!(link("y", PutMode::Overwrite).await, Ok(true));
    files.clone().put_directory("d/z", vec![0o750, 0o700]).await.unwrap();
    let mtime = Timestamp { secs: 15, nanos: 7 };
    for key in ["d/l\r", "d/z", "d"] {
        files.clone().set_mtime(key, mtime).await.unwrap();
    }
    let entries: Vec<_> = files.entries("", Some(|name| name == "z")).map(Result::unwrap).collect().await;
    let uid = nix::unistd::geteuid().as_raw();
    let directory = |key: &str, mode| Entry::Directory { key: key.into(), mode, mtime, uid };
    let symlink = Entry::Symlink { key: "d/l\r".into(), target: b"y".to_vec(), mtime, uid };
    assert_eq!(entries, [directory("d", 0o750), directory("d/z", 0o700), symlink]);
}
