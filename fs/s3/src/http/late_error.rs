//! Repairs the XML of an error that follows the status 200 of a slow `CompleteMultipartUpload`.
//!
//! `s3s` sends the XML declaration, then blanks, and then the error with a second declaration. No SDK can parse that.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use hyper::header::TRANSFER_ENCODING;
use s3s::HttpResponse;
use s3s::dto::StreamingBlob;

const DECLARATION: &[u8] = br#"<?xml version="1.0" encoding="UTF-8"?>"#;

/// Takes the reply to a POST, which never carries an object's data.
pub fn with_one_declaration(reply: HttpResponse) -> HttpResponse {
    if !reply.headers().contains_key(TRANSFER_ENCODING) {
        return reply;
    }
    let strip = |index: usize, chunk: Bytes| {
        if index > 0 && chunk.starts_with(DECLARATION) { chunk.slice(DECLARATION.len()..) } else { chunk }
    };
    reply.map(|body| {
        let chunks = body.enumerate().map(move |(index, chunk)| chunk.map(|chunk| strip(index, chunk)));
        StreamingBlob::wrap(chunks.map_err(std::io::Error::other)).into()
    })
}
