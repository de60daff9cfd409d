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
/// Ends the stager's label for the last output of a job that has failed, or was killed or requeued.
const UNSUCCESSFUL: &str = ", unsuccessful";
/// The sizes of whole saves differ by a few digits.
const SIZE_NOISE_BYTES: u64 = 64;

impl Export<'_> {
    /// Fails if a job that has not succeeded would replace its own copy of a file with a smaller one. A program that dies in a
    /// save often closes its file.
    pub(super) fn check_size(&self, shown: &str, file: &Attr, copied_bytes: Option<&u64>) -> Result<(), TierError> {
        let has_shrunk =
            |before: &u64| before.saturating_sub(file.size) > SIZE_NOISE_BYTES || (file.size == 0 && *before > 0);
        let is_log = LOG_SUFFIXES.iter().any(|suffix| shown.ends_with(suffix));
        if !self.to.label.ends_with(UNSUCCESSFUL) || is_log || !copied_bytes.is_some_and(has_shrunk) {
            return Ok(());
        }
        let reason = "is smaller than its last copy, and its job has not succeeded ('forebay job retry' accepts it)";
        Err(TierError::NotCopyable { path: shown.to_owned(), reason: reason.to_owned() })
    }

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
