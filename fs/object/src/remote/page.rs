//! Fetches and parses one page of a listing, and decides where the next one starts.

use chrono::DateTime;
use forebay_types::Timestamp;
use object_store::list::PaginatedListOptions;

use super::backend::Backend;
use super::fault::{Cause, Fault};
use super::settings::Kind;
use super::transport::{Capture, is_archive_class};
use super::xml::Element;
use super::{lock, quoted_etag, timestamp};

/// The usual size of a full page. If such a page does not say whether it is the last, the listing goes on.
const FULL_PAGE: usize = 1000;

/// One listed key.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Entry {
    /// The full key in the bucket.
    pub key: String,
    pub size_bytes: Option<u64>,
    /// Empty if the store lists none.
    pub etag: String,
    pub mtime: Timestamp,
    pub archive_class: bool,
}

/// One page of a listing.
#[derive(Debug)]
pub(super) struct Page {
    pub entries: Vec<Entry>,
    truncated: bool,
    token: Option<String>,
}

/// Where a page starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Cursor {
    Start,
    Token(String),
    /// After this key, for stores that give no continuation token.
    After(String),
}

pub(super) async fn fetch(
    backend: &Backend,
    kind: Kind,
    prefix: &str,
    cursor: &Cursor,
    max_keys: Option<usize>,
) -> Result<Page, Fault> {
    let capture = Capture::default();
    let mut options = PaginatedListOptions { max_keys, ..PaginatedListOptions::default() };
    options.extensions.insert(capture.clone());
    match cursor {
        Cursor::Start => {}
        Cursor::Token(token) => options.page_token = Some(token.clone()),
        Cursor::After(key) => options.offset = Some(key.clone()),
    }
    let result = backend.api.list_paginated(Some(prefix).filter(|prefix| !prefix.is_empty()), options).await;
    let body = lock(&capture.0).take();
    match (body, result) {
        (None, Err(error)) => Err(error.into()),
        (body, _) => Page::parse(kind, &body.unwrap_or_default()),
    }
}

fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Page {
    fn parse(kind: Kind, body: &[u8]) -> Result<Self, Fault> {
        let expected = if kind == Kind::Azure { "EnumerationResults" } else { "ListBucket" };
        match Element::parse(body) {
            Some(root) if root.name == expected && kind == Kind::Azure => Ok(Self::of_azure(&root)),
            Some(root) if root.name.starts_with(expected) => Ok(Self::of_s3(&root)),
            Some(root) if root.name == "Error" => Err(Fault::of_response(200, &http::HeaderMap::new(), body, &[])),
            None if body.is_empty() || String::from_utf8_lossy(body).contains(expected) => {
                Err(Fault::new(Cause::Unreachable, "a page of the listing is incomplete"))
            }
            _ => Err(Fault::new(Cause::Rejected, "the response is not a bucket listing (check the tier's --endpoint)")),
        }
    }

    fn of_s3(root: &Element) -> Self {
        let url_encoded = root.text_of("EncodingType") == Some("url");
        let entry = |item: &Element| {
            let key = item.text_of("Key").unwrap_or_default();
            let mtime = item.text_of("LastModified").and_then(|text| DateTime::parse_from_rfc3339(text.trim()).ok());
            Entry {
                key: if url_encoded { percent_decoded(&key.replace('+', " ")) } else { key.to_owned() },
                size_bytes: item.text_of("Size").and_then(|text| text.trim().parse().ok()),
                etag: quoted_etag(item.text_of("ETag").unwrap_or_default()),
                mtime: mtime.map(|time| timestamp(time.to_utc())).unwrap_or_default(),
                archive_class: item.text_of("StorageClass").is_some_and(is_archive_class),
            }
        };
        let entries: Vec<Entry> = root.children.iter().filter(|item| item.name == "Contents").map(entry).collect();
        let token = root.text_of("NextContinuationToken").map(str::to_owned);
        let truncated = match root.text_of("IsTruncated") {
            Some(flag) => !flag.trim().eq_ignore_ascii_case("false"),
            None => token.is_some() || root.text_of("NextMarker").is_some() || entries.len() >= FULL_PAGE,
        };
        Self { entries, truncated, token }
    }

    fn of_azure(root: &Element) -> Self {
        let entry = |blob: &Element| {
            let property = |name| blob.child("Properties").and_then(|properties| properties.text_of(name));
            let name = blob.child("Name").map(|name| match name.encoded {
                true => percent_decoded(&name.text),
                false => name.text.clone(),
            });
            // An account with a hierarchical namespace lists its directories as blobs.
            let slash = if property("ResourceType") == Some("directory") { "/" } else { "" };
            let mtime = property("Last-Modified").and_then(|text| DateTime::parse_from_rfc2822(text).ok());
            Entry {
                key: name.unwrap_or_default() + slash,
                size_bytes: property("Content-Length").and_then(|text| text.parse().ok()),
                etag: quoted_etag(property("Etag").unwrap_or_default()),
                mtime: mtime.map(|time| timestamp(time.to_utc())).unwrap_or_default(),
                archive_class: property("AccessTier").is_some_and(is_archive_class),
            }
        };
        let blobs = root.child("Blobs").into_iter().flat_map(|blobs| &blobs.children);
        let token = root.text_of("NextMarker").map(str::to_owned);
        Self {
            entries: blobs.filter(|item| item.name == "Blob").map(entry).collect(),
            truncated: token.is_some(),
            token,
        }
    }
}

/// Follows the pages of one listing, and fails if the store does not advance.
#[derive(Debug)]
pub(super) struct Pager {
    /// Where the next page starts; `None` after the last.
    pub next: Option<Cursor>,
    pages: u64,
    first_key: Option<String>,
    /// An earlier cursor, replaced at doubling intervals, which finds a cycle of any length.
    checkpoint: Cursor,
}

impl Pager {
    pub fn new() -> Self {
        Self { next: Some(Cursor::Start), pages: 0, first_key: None, checkpoint: Cursor::Start }
    }

    /// Takes the page that was fetched at [`Self::next`], and returns its new entries.
    pub fn advance(&mut self, Page { mut entries, truncated, token }: Page) -> Result<Vec<Entry>, Fault> {
        let stuck = || {
            let text = "the listing ends early: the store has more keys, but does not page with ListObjectsV2";
            Fault::new(Cause::Rejected, text)
        };
        let current = self.next.take();
        if let Some(first) = entries.first() {
            if self.first_key.as_ref() == Some(&first.key) {
                return Err(stuck());
            }
            self.first_key.get_or_insert_with(|| first.key.clone());
        }
        if let Some(Cursor::After(last)) = &current {
            entries.retain(|entry| entry.key > *last);
        }
        if truncated {
            let after = || entries.last().map(|entry| Cursor::After(entry.key.clone()));
            let next = token.map(Cursor::Token).or_else(after).ok_or_else(stuck)?;
            if next == self.checkpoint || current.as_ref() == Some(&next) {
                return Err(stuck());
            }
            self.pages += 1;
            if self.pages.is_power_of_two() {
                self.checkpoint = next.clone();
            }
            self.next = Some(next);
        }
        Ok(entries)
    }
}

#[cfg(test)]
#[path = "page_tests.rs"]
mod tests;
