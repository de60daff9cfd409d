//! Keeps a file that its writer has not finished from replacing a whole one.
//!
//! Logs are never finished while their job runs, and must still be delivered. So such a file may go to a free key, extend
//! the object that is there, or replace one that was unfinished too.

use bytes::Bytes;
use forebay_object::same_etag;
use forebay_tier::export::{ABANDONED, DOUBTED, Doubt, SIZE_NOISE_BYTES, abandoned_value, is_log};
use forebay_tier::manifest::Manifest;
use forebay_tier::whole::{self, Sample, Shown};
use forebay_types::{Attr, Cred, Errno};
use forebay_wire::tier::TierError;

use super::upload::digest_of_start;
use super::{Export, digest_of};
use crate::lock;

/// Ends the stager's label for the last output of a job that has failed, or was killed or requeued.
const UNSUCCESSFUL: &str = ", unsuccessful";
const OPEN: &str = "is being written or its writer has died in or right after it, and it would replace a whole copy ('touch' accepts a closed file)";
const CUT: &str = "is cut short, and it would replace a whole copy (repair or remove it)";
const IN_DOUBT: &str = "may be cut short, and its job has not succeeded ('forebay job retry' accepts it)";

impl Export<'_> {
    /// Why a file may be unfinished. `copied_bytes` is the size of its job's last copy of it.
    pub(super) async fn flaw(
        &self,
        shown: &str,
        file: &Attr,
        copied_bytes: Option<u64>,
    ) -> Result<Option<&'static str>, TierError> {
        let is_open = self.mark_of(shown, file, ABANDONED).await? == abandoned_value(file);
        let (ino, size_bytes, before) = (file.ino, file.size, copied_bytes.unwrap_or(0));
        let (has_failed, has_shrunk) =
            (self.to.label.ends_with(UNSUCCESSFUL), before.saturating_sub(size_bytes) > SIZE_NOISE_BYTES);
        if !(has_failed || has_shrunk) || copied_bytes == Some(size_bytes) {
            return Ok(is_open.then_some(OPEN));
        }
        // Nodes follow the writers only of outputs with `every=`.
        let doubt = Doubt::of(&self.mark_of(shown, file, DOUBTED).await?, file);
        let is_doubted = copied_bytes.is_some() && (has_shrunk || size_bytes == 0 || doubt.is_some());
        let named = whole::tail_bytes(shown).filter(|_| file.cold_bytes == 0);
        let Some(tail_bytes) = is_doubted.then_some(whole::TAIL_BYTES).or(named) else {
            return Ok(is_open.then_some(OPEN));
        };
        let format = self.work.retry_on_fs(shown, |fs| async move {
            let tail = fs.read(ino, size_bytes.saturating_sub(tail_bytes.into()), tail_bytes).await?;
            let head = fs.read(ino, 0, whole::head_bytes(&tail)).await?;
            Ok(Sample { head: &head, tail: &tail, size_bytes }.judge())
        });
        match Box::pin(format).await? {
            // A script can exit with 0 after its program has failed in a save.
            Shown::Cut if !has_failed => Ok(Some(CUT)),
            Shown::Unended | Shown::Nothing if !has_failed && doubt == Some(Doubt::Failed) => Ok(Some(OPEN)),
            _ if !has_failed => Ok(is_open.then_some(OPEN)),
            // Not even a free key gets it.
            Shown::Cut | Shown::Unended => Err(TierError::NotCopyable { path: shown.into(), reason: IN_DOUBT.into() }),
            _ if is_open => Ok(Some(OPEN)),
            Shown::End => Ok(None),
            Shown::Likely if size_bytes >= before - before / 16 => Ok(None),
            _ => Ok(is_doubted.then_some(IN_DOUBT)),
        }
    }

    /// The value of an attribute, which is empty if the file lacks it.
    async fn mark_of(&self, shown: &str, file: &Attr, name: &'static str) -> Result<Bytes, TierError> {
        if !file.xattrs {
            return Ok(Bytes::new());
        }
        let ino = file.ino;
        let read =
            self.work.retry_on_fs(shown, |fs| async move { fs.getxattr(&Cred::ROOT, ino, name.as_bytes()).await });
        match read.await {
            Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(Bytes::new()),
            value => value,
        }
    }

    /// Fails if an unfinished file would destroy the object at `key`, which the manifest `old` may list.
    pub(super) async fn check_open(
        &self,
        key: &str,
        shown: &str,
        (file, reason): (&Attr, &str),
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
        if was_open || object.size_bytes == 0 || is_log(shown) {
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
        Err(TierError::NotCopyable { path: shown.to_owned(), reason: reason.to_owned() })
    }
}
