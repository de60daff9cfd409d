//! Builds the `object_store` client of each endpoint.
//!
//! Every builder is given its credentials explicitly. Left to its defaults, it would read the daemon's environment and
//! home directory, and ask the cloud's metadata service.

use std::sync::Arc;

use forebay_wire::store::{Encryption, StoreAuth, StoreSettings};
use http::{HeaderMap, HeaderName, HeaderValue};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::azure::BlobRequests;
use super::fault::{Cause, Fault};
use super::parts::PartRequests;
use super::provider;
use super::settings::{Kind, Root, parse_url};
use super::transport::Transport;

/// The region used if none is configured. Stores without regions accept it.
const DEFAULT_REGION: &str = "us-east-1";

/// The operations that all three kinds of store have.
pub(super) trait Api: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Api for T {}

/// The client of one endpoint.
pub(super) struct Backend {
    /// The endpoint's URL.
    pub url: String,
    pub api: Box<dyn Api>,
    /// For S3: completes an upload only if its key is free, which `object_store` has no call for.
    pub creating: Option<Box<dyn MultipartStore>>,
    /// For S3, which sends an object's checksum only if asked. Asking can need further rights, so `api` does not.
    pub checksums: Option<Box<dyn Api>>,
    /// For S3.
    pub parts: Option<PartRequests>,
    /// For Azure: completes uploads and deletes blobs.
    pub azure: Option<BlobRequests>,
}

/// Shows only the URL, because the client holds the credentials.
impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

pub(super) fn region(settings: &StoreSettings) -> &str {
    if settings.region.is_empty() { DEFAULT_REGION } else { &settings.region }
}

/// Returns a client for each endpoint. They share one connection pool and one cache of credentials.
pub(super) fn build(root: &Root, settings: &StoreSettings) -> Result<Vec<Arc<Backend>>, Fault> {
    let transport = Transport::to_store(settings, matches!(root.kind, Kind::Gcs))?;
    let anonymous = settings.auth == StoreAuth::Anonymous;
    let urls = endpoint_urls(root.kind, settings)?;
    let mut backends = Vec::new();
    let plain =
        |url, api: Box<dyn Api>| Backend { url, api, creating: None, checksums: None, parts: None, azure: None };
    match root.kind {
        Kind::S3 => {
            let credentials = provider::aws(settings)?;
            let builder = s3(root, settings, credentials.clone())?;
            for url in urls {
                let endpoint = if settings.virtual_host { virtual_host(&url, &root.bucket)? } else { url.clone() };
                let client = |transport: Transport| {
                    builder.clone().with_endpoint(&endpoint).with_http_connector(transport).build()
                };
                let creating = client(transport.on_condition("if-none-match", "*"))?;
                let mode = (HeaderName::from_static("x-amz-checksum-mode"), HeaderValue::from_static("ENABLED"));
                let asking = ClientOptions::new().with_default_headers(HeaderMap::from_iter([mode]));
                let asking = builder.clone().with_client_options(asking).with_endpoint(&endpoint);
                let checksums: Box<dyn Api> = Box::new(asking.with_http_connector(transport.clone()).build()?);
                let parts = PartRequests {
                    bucket_url: if settings.virtual_host {
                        endpoint.clone()
                    } else {
                        format!("{endpoint}/{}", root.bucket)
                    },
                    region: region(settings).to_owned(),
                    requester_pays: settings.requester_pays(),
                    credentials: (!anonymous).then(|| credentials.clone()),
                    transport: transport.clone(),
                };
                backends.push(Backend {
                    creating: Some(Box::new(creating)),
                    checksums: Some(checksums),
                    parts: Some(parts),
                    ..plain(url, Box::new(client(transport.clone())?))
                });
            }
        }
        Kind::Azure => {
            let credentials = provider::azure(settings)?;
            let builder = MicrosoftAzureBuilder::new()
                .with_account(&settings.account)
                .with_container_name(&root.bucket)
                .with_credentials(credentials.clone())
                .with_skip_signature(anonymous)
                .with_retry(no_retries())
                .with_http_connector(transport.clone());
            for url in urls {
                let api = Box::new(builder.clone().with_endpoint(url.clone()).build()?);
                let (container_url, account) = (format!("{url}/{}", root.bucket), settings.account.clone());
                let (credentials, transport) = (credentials.clone(), transport.clone());
                let azure = Some(BlobRequests { container_url, account, credentials, transport });
                backends.push(Backend { azure, ..plain(url, api) });
            }
        }
        Kind::Gcs => {
            let builder = GoogleCloudStorageBuilder::new()
                .with_bucket_name(&root.bucket)
                .with_credentials(provider::google(settings)?)
                // A batch needs the JSON API. A store without it answers 404, which would pass for "already deleted".
                .with_disable_bulk_delete(true)
                .with_skip_signature(anonymous)
                .with_retry(no_retries())
                .with_http_connector(transport);
            for url in urls {
                let api = Box::new(builder.clone().with_base_url(&url).build()?);
                backends.push(plain(url, api));
            }
        }
    }
    Ok(backends.into_iter().map(Arc::new).collect())
}

fn endpoint_urls(kind: Kind, settings: &StoreSettings) -> Result<Vec<String>, Fault> {
    let mut urls: Vec<String> = settings.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
    if urls.is_empty() {
        urls.push(match kind {
            Kind::S3 => format!("https://s3.{}.amazonaws.com", region(settings)),
            Kind::Azure => format!("https://{}.blob.core.windows.net", settings.account),
            Kind::Gcs => "https://storage.googleapis.com".to_owned(),
        });
    }
    urls.iter().map(|url| normal_url(url)).collect()
}

/// Validates the URL of an endpoint, and returns it without a final slash.
pub(super) fn normal_url(url: &str) -> Result<String, Fault> {
    let url = parse_url(url).map_err(|reason| Fault::new(Cause::Rejected, &reason))?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Puts the bucket before the endpoint's host name, unless it is already there.
fn virtual_host(endpoint: &str, bucket: &str) -> Result<String, Fault> {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or_default();
    if !parse_url(endpoint).is_ok_and(|url| url.domain().is_some()) {
        return Err(Fault::new(Cause::Rejected, &format!("virtual-host addressing needs a host name, not {endpoint}")));
    }
    match rest.starts_with(&format!("{bucket}.")) {
        true => Ok(endpoint.to_owned()),
        false => normal_url(&format!("{scheme}://{bucket}.{rest}")),
    }
}

fn s3(root: &Root, settings: &StoreSettings, credentials: AwsCredentialProvider) -> Result<AmazonS3Builder, Fault> {
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&root.bucket)
        .with_region(region(settings))
        .with_credentials(credentials)
        .with_skip_signature(settings.auth == StoreAuth::Anonymous)
        .with_request_payer(settings.requester_pays())
        .with_virtual_hosted_style_request(settings.virtual_host)
        .with_disable_bulk_delete(true)
        .with_retry(no_retries());
    if settings.checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let encryption: AmazonS3ConfigKey = "aws_server_side_encryption".parse()?;
    Ok(match &settings.encryption {
        Encryption::BucketDefault => builder,
        Encryption::StoreKey => builder.with_config(encryption, "AES256"),
        Encryption::Kms { key_id } if key_id.is_empty() => builder.with_config(encryption, "aws:kms"),
        Encryption::Kms { key_id } => builder.with_sse_kms_encryption(key_id),
        Encryption::CustomerKey(key) => builder.with_ssec_encryption(&key.0),
    })
}
