use std::path::Path;

use bytes::Bytes;
use forebay_wire::cluster::TierCredentials;
use forebay_wire::tier::TierUser;
use futures::stream::{self, StreamExt};

use super::*;
use crate::{PutMode, Tier};

fn tier(root: &Path, writer: u64) -> Tier {
    let url = format!("file://{}", root.display());
    Tier::open(&url, "", "", &TierCredentials::default()).unwrap().as_writer(Some(writer))
}

fn names(dir: &Path) -> Vec<String> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Writes `d/k`, and runs `meanwhile` when the temporary file has half of the data.
async fn put_around(tier: &Tier, mode: PutMode, meanwhile: impl Future<Output = ()> + Send) -> Result<(), TierError> {
    let rest = stream::once(async {
        meanwhile.await;
        Ok(Bytes::from("two"))
    });
    tier.put("d/k", stream::iter([Ok(Bytes::from("one"))]).chain(rest).boxed(), None, mode, None).await.map(drop)
}

async fn sweep(tier: &Tier) {
    tier.directory().unwrap().remove_partial_files("d").await.unwrap();
}

#[tokio::test]
async fn a_write_that_loses_its_temporary_file_can_be_retried_and_another_writers_goes_on() {
    for mode in [PutMode::Create, PutMode::Overwrite] {
        let root = tempfile::tempdir().unwrap();
        let (own, other) = (tier(root.path(), 1), tier(root.path(), 2));
        let error = put_around(&own, mode, sweep(&own)).await.unwrap_err();
        assert!(error.is_transient(), "{error}");
        assert_eq!(names(&root.path().join("d")), [""; 0]);
        put_around(&own, mode, sweep(&other)).await.unwrap();
        assert_eq!(std::fs::read(root.path().join("d/k")).unwrap(), b"onetwo");
    }
}

#[tokio::test]
async fn a_write_into_a_directory_that_is_removed_fails_for_good() {
    let root = tempfile::tempdir().unwrap();
    let remove = async { std::fs::remove_dir_all(root.path().join("d")).unwrap() };
    let written = put_around(&tier(root.path(), 1), PutMode::Create, remove).await;
    assert!(matches!(written, Err(TierError::Missing { .. })), "{written:?}");
}

#[tokio::test]
async fn temporary_entries_of_every_kind_are_removed_with_the_users_rights() {
    let root = tempfile::tempdir().unwrap();
    let (own, dir) = (tier(root.path(), 1), root.path().join("d"));
    sweep(&own).await;
    std::fs::create_dir(&dir).unwrap();
    for path in [root.path(), &dir] {
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    }
    let temp = || dir.join(own.directory().unwrap().temp_name("k").unwrap());
    std::fs::write(dir.join("k"), "kept").unwrap();
    std::fs::write(temp(), "half").unwrap();
    std::fs::create_dir(temp()).unwrap();
    std::os::unix::fs::symlink("k", temp()).unwrap();

    sweep(&own.as_user(Some(&TierUser { uid: 54_321, gid: 54_321, groups: Vec::new() }))).await;
    assert_eq!(names(&dir).len(), 4);
    sweep(&own).await;
    assert_eq!(names(&dir), ["k"]);
}
