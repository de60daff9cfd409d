//! The Azure requests that are not left to `object_store`. It cannot give metadata to a blob whose blocks its caller
//! retries, it deletes only in batches, which Azurite fails under a SAS token, and it takes a pending copy for a finished one.

use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use forebay_types::Backoff;
use http::header::{CONTENT_LENGTH, ETAG, IF_NONE_MATCH};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::HttpRequestBody;
use object_store::multipart::PartId;
use object_store::path::Path;
use url::Url;

use super::fault::{Cause, Fault};
use super::transport::Transport;
use crate::UserMetadata;

/// Sends requests to one endpoint.
pub(super) struct BlobRequests {
    pub container_url: String,
    pub account: String,
    pub credentials: AzureCredentialProvider,
    pub transport: Transport,
}

fn malformed() -> Fault {
    Fault::new(Cause::Rejected, "the blob's name or metadata does not fit into a request")
}

impl BlobRequests {
    /// Makes the blocks a blob, and returns its ETag. With `creates`, it fails if the blob exists.
    pub async fn commit(
        &self,
        path: &Path,
        blocks: &[PartId],
        metadata: &UserMetadata,
        creates: bool,
    ) -> Result<String, Fault> {
        let mut body = String::from("<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>");
        for block in blocks {
            body += &format!("<Latest>{}</Latest>", BASE64_STANDARD.encode(&block.content_id));
        }
        body += "</BlockList>";
        let mut request = http::Request::put(format!("{}?comp=blocklist", self.url(path)?));
        if creates {
            request = request.header(IF_NONE_MATCH, "*");
        }
        for (name, value) in metadata {
            request = request.header(format!("x-ms-meta-{name}"), value);
        }
        let headers = self.send(request, body).await?;
        Ok(headers.get(ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned())
    }

    pub async fn delete(&self, path: &Path) -> Result<(), Fault> {
        let request = http::Request::delete(self.url(path)?.as_str());
        self.send(request, String::new()).await.map(drop)
    }

    /// Waits for at most `patience` until the copy to a blob has succeeded. Otherwise it removes the blob, which is
    /// empty and refuses every write while the copy is pending.
    pub async fn finish_copy(&self, path: &Path, patience: Duration) -> Result<(), Fault> {
        let (mut url, began, mut backoff) = (self.url(path)?, Instant::now(), Backoff::from_millis(50, 2_000));
        loop {
            let headers = self.send(http::Request::head(url.as_str()), String::new()).await?;
            let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
            match text("x-ms-copy-status") {
                "" | "success" => return Ok(()),
                // Azure does not announce the end of a copy.
                "pending" if began.elapsed() < patience => tokio::time::sleep(backoff.failed()).await,
                "pending" => {
                    url.query_pairs_mut().append_pair("comp", "copy").append_pair("copyid", text("x-ms-copy-id"));
                    let abort = http::Request::put(url.as_str()).header("x-ms-copy-action", "abort");
                    match self.send(abort, String::new()).await {
                        Err(fault) if fault.status != 409 => return Err(fault),
                        // With 409, the copy has just ended.
                        _ => break,
                    }
                }
                _ => break,
            }
        }
        self.delete(path).await?;
        Err(Fault::new(Cause::Rejected, "the store has not finished the copy"))
    }

    fn url(&self, path: &Path) -> Result<Url, Fault> {
        let mut url = Url::parse(&self.container_url).map_err(|_| malformed())?;
        url.path_segments_mut().map_err(|()| malformed())?.extend(path.parts());
        Ok(url)
    }

    async fn send(&self, request: http::request::Builder, body: String) -> Result<http::HeaderMap, Fault> {
        let request = request.header(CONTENT_LENGTH, body.len());
        let mut request = request.body(HttpRequestBody::from(body)).map_err(|_| malformed())?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        Ok(self.transport.send(request).await?.0.headers)
    }
}
