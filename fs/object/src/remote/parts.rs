//! Asks S3 for the sizes of an object's parts, which `object_store` has no call for. The checksum of an object that was
//! uploaded in parts can be computed only with them.

use bytes::Bytes;
use http::Method;
use http::response::Parts;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequestBody;
use object_store::path::Path;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::fault::{Cause, Fault};
use super::transport::Transport;

/// The bytes of a key that S3's signature has in encoded form.
pub(super) const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Sends requests to one endpoint.
pub(super) struct PartRequests {
    pub bucket_url: String,
    pub region: String,
    pub requester_pays: bool,
    /// `None` for anonymous requests.
    pub credentials: Option<AwsCredentialProvider>,
    pub transport: Transport,
}

impl PartRequests {
    /// Signs and sends a request without a body.
    pub async fn send(&self, method: Method, url: String) -> Result<(Parts, Bytes), Fault> {
        let request = http::Request::builder().method(method).uri(url).body(HttpRequestBody::empty());
        let mut request = request.map_err(|_| Fault::new(Cause::Rejected, "the key does not fit into a request"))?;
        if let Some(credentials) = &self.credentials {
            let credential = credentials.get_credential().await?;
            AwsAuthorizer::new(&credential, "s3", &self.region)
                .with_request_payer(self.requester_pays)
                .try_authorize(&mut request, None)?;
        }
        self.transport.send(request).await
    }

    /// Returns the size of one of `count` parts, which are numbered from 1. `None` if the store does not know the parts.
    pub async fn size_bytes(&self, path: &Path, number: u16, count: u16) -> Result<Option<u64>, Fault> {
        let url = format!("{}/{}?partNumber={number}", self.bucket_url, utf8_percent_encode(path.as_ref(), ENCODED));
        let headers = self.send(Method::HEAD, url).await?.0.headers;
        let value = |name: &str| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
        Ok(value("content-length").filter(|_| value("x-amz-mp-parts-count") == Some(count.into())))
    }
}
