//! Lists a prefix as a stream that holds one page at a time.

use std::sync::Arc;

use forebay_wire::tier::TierError;
use futures::future::{self, FutureExt};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::connection::Retry;
use super::fault::Fault;
use super::page::{self, Cursor, Entry, Page, Pager};
use super::{RemoteTier, TRIAL_NAME};
use crate::{ObjectMeta, name};

/// Concurrent requests for what a listing leaves open about its objects.
const CONCURRENT_LOOKUPS: usize = 32;

impl RemoteTier {
    /// Returns at most one key that begins with `prefix`, which is a full key in the bucket.
    pub(super) async fn first_page(&self, prefix: &str) -> Result<Page, Fault> {
        let kind = self.root.kind;
        self.request(Retry::Brief, |backend| async move {
            page::fetch(&backend, kind, prefix, &Cursor::Start, Some(1)).await
        })
        .await
    }

    pub(crate) fn list(
        self: Arc<Self>,
        directory: &str,
        with_evicted: bool,
    ) -> BoxStream<'static, Result<ObjectMeta, TierError>> {
        let directory = directory.to_owned();
        let pages = stream::try_unfold(Pager::new(), move |mut pager| {
            let (tier, directory) = (self.clone(), directory.clone());
            async move {
                let objects = tier.next_page(&directory, &mut pager, with_evicted).await?;
                Ok::<_, TierError>(objects.map(|objects| (stream::iter(objects).map(Ok::<_, TierError>), pager)))
            }
            .boxed()
        });
        pages.try_flatten().boxed()
    }

    pub(crate) async fn keys_beginning(&self, directory: &str, start: &str) -> Result<Vec<String>, TierError> {
        let above = self.root.key_prefix(directory);
        let (kind, prefix) = (self.root.kind, &format!("{above}{start}"));
        let (mut pager, mut keys) = (Pager::new(), Vec::new());
        while let Some(cursor) = pager.next.clone() {
            let cursor = &cursor;
            let page =
                self.request(
                    Retry::Brief,
                    |backend| async move { page::fetch(&backend, kind, prefix, cursor, None).await },
                );
            let page = page.await;
            for entry in page.and_then(|page| pager.advance(page)).map_err(|fault| self.explain(directory, fault))? {
                let found = entry.key.strip_prefix(above.as_str()).unwrap_or_default();
                if found.starts_with(start) && !found.contains('/') {
                    keys.push(name::join(directory, found));
                }
            }
        }
        Ok(keys)
    }

    async fn next_page(
        &self,
        directory: &str,
        pager: &mut Pager,
        with_evicted: bool,
    ) -> Result<Option<Vec<ObjectMeta>>, TierError> {
        let Some(cursor) = &pager.next.clone() else { return Ok(None) };
        self.path(directory)?;
        let (kind, prefix) = (self.root.kind, &self.root.key_prefix(directory));
        let retry = if *cursor == Cursor::Start { Retry::Brief } else { Retry::Persistent };
        let page =
            self.request(retry, |backend| async move { page::fetch(&backend, kind, prefix, cursor, None).await });
        let entries =
            page.await.and_then(|page| pager.advance(page)).map_err(|fault| self.explain(directory, fault))?;
        let root = self.root.key_prefix("").len();
        let mut lookups = Vec::with_capacity(entries.len());
        for mut entry in entries {
            // The marker of the tier's root has no key in the tier.
            if !entry.key.starts_with(prefix.as_str()) || entry.key.len() == root {
                continue;
            }
            entry.key.drain(..root);
            if !is_trial_object(&entry.key) && (with_evicted || !name::is_evicted(&entry.key)) {
                lookups.push(self.complete_entry(entry).boxed());
            }
        }
        let objects = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).try_filter_map(future::ok).boxed();
        objects.try_collect().await.map(Some)
    }

    /// Returns the object of an entry whose key is relative to the tier, or `None` if it has been deleted since.
    async fn complete_entry(&self, entry: Entry) -> Result<Option<ObjectMeta>, TierError> {
        let Entry { key, size_bytes, etag, mtime, archive_class } = entry;
        let readable = name::check(&key).is_ok();
        // Some stores list no ETags. Without one, an object cannot be distinguished from a later version.
        if readable && (etag.is_empty() || size_bytes.is_none()) {
            return match self.head(&key).await {
                Err(TierError::Missing { .. }) => Ok(None),
                other => other.map(Some),
            };
        }
        let size_bytes = size_bytes.unwrap_or(0);
        let archived = readable && archive_class && size_bytes > 0 && self.is_archived(&key).await?;
        Ok(Some(ObjectMeta { key, size_bytes, etag, mtime, archived, ..ObjectMeta::default() }))
    }
}

/// Whether a key is that of a trial object: the fixed name, a hyphen and 32 hexadecimal digits.
fn is_trial_object(key: &str) -> bool {
    let digits = name::split(key).1.strip_prefix(TRIAL_NAME).and_then(|rest| rest.strip_prefix('-'));
    digits.is_some_and(|digits| digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
