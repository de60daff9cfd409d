//! Sources of credentials. A metadata service is contacted, and a program run, only if the settings name that provider.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chrono::{DateTime, Utc};
use forebay_wire::store::{Secret, StoreAuth, StoreSettings};
use futures::future::{BoxFuture, FutureExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureAccessKey, AzureCredential, AzureCredentialProvider, MicrosoftAzureBuilder, split_sas};
use object_store::client::HttpRequestBody;
use object_store::gcp::{GcpCredential, GcpCredentialProvider, GoogleCloudStorageBuilder};
use object_store::{CredentialProvider, StaticCredentialProvider};
use serde_json::Value;

use super::backend::{no_retries, normal_url, region};
use super::fault::{Cause, Fault};
use super::settings::is_printable;
use super::transport::Transport;

/// The metadata service of all three clouds.
const METADATA_SERVICE: &str = "http://169.254.169.254";
const PROCESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Credentials are renewed this long before they expire, or after half of their life if that is later.
const RENEW_BEFORE: Duration = Duration::from_secs(300);
/// Credentials without an expiry are fetched again after this long, in case they have been rotated.
const DEFAULT_LIFE: Duration = Duration::from_secs(900);
/// How long a failure is remembered, so that concurrent requests do not each wait for the provider.
const FAILURE_LIFE: Duration = Duration::from_secs(1);

/// A credential and the time for which it is valid.
type Fetched<T> = Result<(T, Duration), Fault>;

/// Caches a credential, and fetches the next before it expires.
struct Refreshing<T> {
    fetch: Box<dyn Fn() -> BoxFuture<'static, Fetched<T>> + Send + Sync>,
    cached: tokio::sync::Mutex<Option<Cached<T>>>,
}

struct Cached<T> {
    result: Result<Arc<T>, Fault>,
    renew_at: Instant,
    expires_at: Instant,
}

impl<T> Refreshing<T> {
    fn new(fetch: impl Fn() -> BoxFuture<'static, Fetched<T>> + Send + Sync + 'static) -> Self {
        Self { fetch: Box::new(fetch), cached: tokio::sync::Mutex::new(None) }
    }
}

impl<T> std::fmt::Debug for Refreshing<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Refreshing")
    }
}

#[async_trait::async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Refreshing<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let mut slot = self.cached.lock().await;
        let result = match slot.as_ref().filter(|cached| Instant::now() < cached.renew_at) {
            Some(cached) => cached.result.clone(),
            None => {
                let fetched = (self.fetch)().await;
                let now = Instant::now();
                let cached = match (fetched, slot.take()) {
                    (Ok((credential, life)), _) => {
                        let renew_at = now + life.saturating_sub(RENEW_BEFORE).max(life / 2);
                        Cached { result: Ok(Arc::new(credential)), renew_at, expires_at: now + life }
                    }
                    (Err(_), Some(old)) if now < old.expires_at => {
                        Cached { renew_at: now + (old.expires_at - now) / 4, ..old }
                    }
                    (Err(fault), _) => Cached { result: Err(fault), renew_at: now + FAILURE_LIFE, expires_at: now },
                };
                slot.insert(cached).result.clone()
            }
        };
        result.map_err(|fault| object_store::Error::Generic { store: "credentials", source: Box::new(fault) })
    }
}

fn unusable(text: &str) -> Fault {
    Fault::new(Cause::Credentials, text)
}

fn metadata_service(endpoint: &str) -> Result<String, Fault> {
    normal_url(if endpoint.is_empty() { METADATA_SERVICE } else { endpoint })
}

pub(super) fn aws(settings: &StoreSettings) -> Result<AwsCredentialProvider, Fault> {
    // `object_store` makes its providers available only as part of a client.
    let provider_of = |builder: AmazonS3Builder| -> Result<AwsCredentialProvider, Fault> {
        let builder = builder.with_bucket_name("unused").with_region(region(settings)).with_retry(no_retries());
        Ok(builder.with_http_connector(Transport::to_provider(settings)?).build()?.credentials().clone())
    };
    let fixed = |key_id: &str, secret_key: &str, token: &str| -> AwsCredentialProvider {
        let token = (!token.is_empty()).then(|| token.to_owned());
        Arc::new(StaticCredentialProvider::new(AwsCredential {
            key_id: key_id.to_owned(),
            secret_key: secret_key.to_owned(),
            token,
        }))
    };
    match settings.auth.clone() {
        StoreAuth::Keys { access_key, secret_key, session_token } => {
            Ok(fixed(&access_key.0, &secret_key.0, &session_token.0))
        }
        StoreAuth::Instance { endpoint } => {
            provider_of(AmazonS3Builder::new().with_metadata_endpoint(metadata_service(&endpoint)?))
        }
        StoreAuth::WebIdentity { endpoint, role_arn, token_file } => {
            let mut builder = AmazonS3Builder::new()
                .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, token_file)
                .with_config(AmazonS3ConfigKey::RoleArn, role_arn)
                .with_config(AmazonS3ConfigKey::RoleSessionName, "forebay");
            if !endpoint.is_empty() {
                builder = builder.with_config(AmazonS3ConfigKey::StsEndpoint, normal_url(&endpoint)?);
            }
            provider_of(builder)
        }
        StoreAuth::Container { endpoint, token_file } => {
            let (transport, url) = (Transport::to_provider(settings)?, normal_url(&endpoint)?);
            Ok(Arc::new(Refreshing::new(move || container(transport.clone(), url.clone(), token_file.clone()).boxed())))
        }
        StoreAuth::Process { command } => Ok(Arc::new(Refreshing::new(move || process(command.clone()).boxed()))),
        _ => Ok(fixed("", "", "")),
    }
}

pub(super) fn azure(settings: &StoreSettings) -> Result<AzureCredentialProvider, Fault> {
    let credential = match &settings.auth {
        StoreAuth::AzureKey(key) => AzureCredential::AccessKey(
            AzureAccessKey::try_new(&key.0).map_err(|_| unusable("the account key is not in base64"))?,
        ),
        StoreAuth::AzureSas(token) => {
            AzureCredential::SASToken(split_sas(&token.0).map_err(|_| unusable("the SAS token is malformed"))?)
        }
        StoreAuth::Instance { endpoint } => {
            let builder = MicrosoftAzureBuilder::new()
                .with_account(&settings.account)
                .with_container_name("unused")
                .with_credential_type("managed_identity")
                .with_msi_endpoint(metadata_service(endpoint)? + "/metadata/identity/oauth2/token")
                .with_retry(no_retries())
                .with_http_connector(Transport::to_provider(settings)?);
            return Ok(builder.build()?.credentials().clone());
        }
        _ => AzureCredential::SASToken(Vec::new()),
    };
    Ok(Arc::new(StaticCredentialProvider::new(credential)))
}

pub(super) fn google(settings: &StoreSettings) -> Result<GcpCredentialProvider, Fault> {
    match &settings.auth {
        // The key signs its own tokens, without a request.
        StoreAuth::ServiceAccount(key) => {
            let builder = GoogleCloudStorageBuilder::new().with_bucket_name("unused").with_service_account_key(&key.0);
            let client = builder.build().map_err(|_| unusable("the service account's JSON key is malformed"))?;
            Ok(client.credentials().clone())
        }
        // The provider of `object_store` takes the service's address only from the environment.
        StoreAuth::Instance { endpoint } => {
            let url = metadata_service(endpoint)? + "/computeMetadata/v1/instance/service-accounts/default/token";
            let transport = Transport::to_provider(settings)?;
            Ok(Arc::new(Refreshing::new(move || google_instance(transport.clone(), url.clone()).boxed())))
        }
        _ => Ok(Arc::new(StaticCredentialProvider::new(GcpCredential { bearer: String::new() }))),
    }
}

async fn get_json(transport: &Transport, request: http::request::Builder) -> Result<Value, Fault> {
    let request = request.body(HttpRequestBody::empty()).map_err(|_| unusable("the provider's token is not text"))?;
    Ok(serde_json::from_slice(&transport.send(request).await?.1).unwrap_or_default())
}

async fn google_instance(transport: Transport, url: String) -> Fetched<GcpCredential> {
    let reply = get_json(&transport, http::Request::get(url).header("metadata-flavor", "Google")).await?;
    let token = reply["access_token"].as_str().filter(|token| is_printable(token));
    let bearer = token.ok_or_else(|| unusable("the metadata service returned no access_token"))?.to_owned();
    let life = reply["expires_in"].as_u64().map_or(DEFAULT_LIFE, Duration::from_secs);
    Ok((GcpCredential { bearer }, life.min(DEFAULT_LIFE)))
}

/// The provider of `object_store` accepts a URL only together with a token file.
async fn container(transport: Transport, url: String, token_file: String) -> Fetched<AwsCredential> {
    let mut request = http::Request::get(url);
    if !token_file.is_empty() {
        let token = tokio::fs::read_to_string(&token_file).await;
        let token = token.map_err(|error| unusable(&format!("cannot read the token file {token_file}: {error}")))?;
        request = request.header(http::header::AUTHORIZATION, token.trim());
    }
    aws_credential(&get_json(&transport, request).await?, "the container credentials service")
}

/// Runs a `credential_process`. Nothing that it prints goes into an error.
async fn process(command: Vec<Secret>) -> Fetched<AwsCredential> {
    let Some((Secret(program), arguments)) = command.split_first() else {
        return Err(unusable("credential_process is empty"));
    };
    let what = format!("credential_process {program}");
    let mut child = tokio::process::Command::new(program);
    child.args(arguments.iter().map(|argument| &argument.0)).stdin(Stdio::null()).kill_on_drop(true);
    let late = |_| Fault::new(Cause::Busy, &format!("{what} did not end within {} s", PROCESS_TIMEOUT.as_secs()));
    let output = tokio::time::timeout(PROCESS_TIMEOUT, child.output()).await.map_err(late)?;
    let output = output.map_err(|error| unusable(&format!("cannot run {what}: {error}")))?;
    if !output.status.success() {
        // Its own source, such as a vault, may be down.
        return Err(Fault::new(Cause::Busy, &format!("{what} failed with {}", output.status)));
    }
    aws_credential(&serde_json::from_slice(&output.stdout).unwrap_or_default(), &what)
}

fn aws_credential(reply: &Value, source: &str) -> Fetched<AwsCredential> {
    let field =
        |name: &str| reply[name].as_str().filter(|text| !text.is_empty() && is_printable(text)).map(str::to_owned);
    let (Some(key_id), Some(secret_key)) = (field("AccessKeyId"), field("SecretAccessKey")) else {
        return Err(unusable(&format!("{source} returned no JSON with AccessKeyId and SecretAccessKey")));
    };
    let life = match reply["Expiration"].as_str().map(DateTime::parse_from_rfc3339) {
        None => DEFAULT_LIFE,
        Some(Ok(end)) => (end.to_utc() - Utc::now()).to_std().unwrap_or_default(),
        Some(Err(_)) => {
            return Err(unusable(&format!("{source} returned an Expiration that is not in RFC 3339 format")));
        }
    };
    Ok((AwsCredential { key_id, secret_key, token: field("SessionToken").or_else(|| field("Token")) }, life))
}
