//! Keeps a file that its writer has not finished from replacing a whole one.
//!
//! Logs are never finished while their job runs, and must still be delivered. So such a file may go to a free key, extend
//! the object that is there, or replace one that was unfinished too.

use forebay_object::same_etag;
use forebay_tier::export::{ABANDONED, abandoned_value};
use forebay_tier::manifest::Manifest;
use forebay_types::{Attr, Cred, Errno};
use forebay_wire::tier::TierError;

use super::upload::digest_of_start;
use super::{Export, digest_of};
use crate::lock;

/// A job that runs again starts these over.
const LOG_SUFFIXES: [&str; 3] = [".log", ".out", ".err"];

impl Export<'_> {
    /// Whether the file's writer has not finished it.
    pub(super) async fn is_open(&self, shown: &str, file: &Attr) -> Result<bool, TierError> {
        if !file.xattrs {
            return Ok(false);
        }
        let ino = file.ino;
        let read =
            self.work.retry_on_fs(shown, |fs| async move { fs.getxattr(&Cred::ROOT, ino, ABANDONED.as_bytes()).await });
        match read.await {
            Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(false),
            value => Ok(value? == abandoned_value(file)),
        }
    }

    /// Fails if an unfinished file would destroy the object at `key`, which the manifest `old` may list.
    pub(super) async fn check_open(
        &self,
        key: &str,
        shown: &str,
        file: &Attr,
        old: Option<&Manifest>,
    ) -> Result<(), TierError> {
        let list_as_open = || {
            lock(&self.open).push(shown.to_owned());
            Ok(())
        };
        let object = match self.work.retry(|| self.tier.head(key)).await {
            Err(TierError::Missing { .. }) => return list_as_open(),
            object => object?,
        };
        let entry =
            old.iter().flat_map(|it| &it.files).find(|it| it.path == shown && same_etag(&it.etag, &object.etag));
        let was_open = entry.is_some() && old.iter().flat_map(|it| &it.open).any(|path| path == shown);
        if was_open || object.size_bytes == 0 || LOG_SUFFIXES.iter().any(|suffix| shown.ends_with(suffix)) {
            return list_as_open();
        }
        if object.size_bytes <= file.size {
            let stored = match entry {
                Some(entry) => entry.blake3.clone(),
                None => self.work.retry(|| digest_of(self.tier, &object)).await?,
            };
            if stored == digest_of_start(self.work, shown, file.ino, object.size_bytes).await? {
                // It is not listed as open, because it still has all of the whole file.
                return Ok(());
            }
        }
        let reason = "is being written or its writer has died, and it would replace a whole copy ('touch' accepts a closed file)";
        Err(TierError::NotCopyable { path: shown.to_owned(), reason: reason.to_owned() })
    }
}
