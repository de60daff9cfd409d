//! Completes an Azure upload. `object_store` cannot give metadata to a blob whose blocks its caller retries.

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{CONTENT_LENGTH, ETAG};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::HttpRequestBody;
use object_store::multipart::PartId;
use object_store::path::Path;
use url::Url;

use super::fault::{Cause, Fault};
use super::transport::Transport;
use crate::UserMetadata;

/// Sends Put Block List requests to one endpoint.
pub(super) struct BlockLists {
    pub container_url: String,
    pub account: String,
    pub credentials: AzureCredentialProvider,
    pub transport: Transport,
}

impl BlockLists {
    /// Makes the blocks a blob, and returns its ETag.
    pub async fn commit(&self, path: &Path, blocks: &[PartId], metadata: &UserMetadata) -> Result<String, Fault> {
        let malformed = || Fault::new(Cause::Rejected, "the blob's name or metadata does not fit into a request");
        let mut url = Url::parse(&self.container_url).map_err(|_| malformed())?;
        url.path_segments_mut().map_err(|()| malformed())?.extend(path.parts());
        url.set_query(Some("comp=blocklist"));
        let mut body = String::from("<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>");
        for block in blocks {
            body += &format!("<Latest>{}</Latest>", BASE64_STANDARD.encode(&block.content_id));
        }
        body += "</BlockList>";
        let mut request = http::Request::put(url.as_str()).header(CONTENT_LENGTH, body.len());
        for (name, value) in metadata {
            request = request.header(format!("x-ms-meta-{name}"), value);
        }
        let mut request = request.body(HttpRequestBody::from(body)).map_err(|_| malformed())?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        let (response, _) = self.transport.send(request).await?;
        Ok(response.headers.get(ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned())
    }
}
