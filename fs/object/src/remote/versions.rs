//! Reads an object that has been replaced or deleted, from an S3 bucket that keeps object versions.

use bytes::Bytes;
use forebay_types::ByteRange;
use forebay_wire::tier::TierError;
use http::Method;
use object_store::path::Path;
use object_store::{GetOptions, GetRange};
use percent_encoding::utf8_percent_encode;

use super::RemoteTier;
use super::connection::Retry;
use super::fault::Fault;
use super::parts::{ENCODED, PartRequests};
use super::xml::Element;

/// The most pages of one key's versions that are searched. A page has up to 1,000.
const PAGES_MAX: usize = 100;

/// Returns the id of a version of an object that has this ETag.
async fn find(bucket: &PartRequests, path: &Path, etag: &str) -> Result<Option<String>, Fault> {
    let (key, mut after) = (utf8_percent_encode(path.as_ref(), ENCODED).to_string(), String::new());
    for _ in 0..PAGES_MAX {
        let url = format!("{}?versions=&prefix={key}{after}", bucket.bucket_url);
        let Some(page) = Element::parse(&bucket.send(Method::GET, url).await?.1) else { break };
        let is_meant = |item: &&Element| {
            item.name == "Version"
                && item.text_of("Key") == Some(path.as_ref())
                && item.text_of("ETag").is_some_and(|found| crate::same_etag(found, etag))
        };
        if let Some(found) = page.children.iter().find(is_meant) {
            return Ok(found.text_of("VersionId").map(str::to_owned));
        }
        // The key comes before all others that begin with it.
        let goes_on = page.text_of("NextKeyMarker") == Some(path.as_ref());
        let Some(next) = page.text_of("NextVersionIdMarker").filter(|_| goes_on) else { break };
        after = format!("&key-marker={key}&version-id-marker={}", utf8_percent_encode(next, ENCODED));
    }
    Ok(None)
}

impl RemoteTier {
    pub(crate) async fn get_earlier(
        &self,
        key: &str,
        etag: &str,
        range: ByteRange,
    ) -> Result<Option<Bytes>, TierError> {
        let path = &self.path(key)?;
        let read = self.request(Retry::Brief, |backend| async move {
            let Some(bucket) = &backend.parts else { return Ok(None) };
            let version @ Some(_) = find(bucket, path, etag).await? else { return Ok(None) };
            let bytes = Some(GetRange::Bounded(range.offset..range.end()));
            let found =
                backend.api.get_opts(path, GetOptions { version, range: bytes, ..GetOptions::default() }).await?;
            // A store may ignore the version.
            if !found.meta.e_tag.as_ref().is_some_and(|found| crate::same_etag(found, etag)) {
                return Ok(None);
            }
            Ok(Some(found.bytes().await?).filter(|data| data.len() as u64 == range.len))
        });
        match read.await {
            Err(fault) if fault.is_transient() => Err(self.explain(key, fault)),
            // The store has no versions, or the keys may not list or read them.
            read => Ok(read.ok().flatten()),
        }
    }
}
