//! Sources of credentials. A metadata service is contacted, and a program run, only if the settings name that provider.
//!
//! The providers of `object_store` are not used, because a failed renewal makes them drop a credential that is still valid.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chrono::{DateTime, Utc};
use forebay_wire::store::{Secret, StoreAuth, StoreSettings};
use futures::future::{BoxFuture, FutureExt};
use http::header::{AUTHORIZATION, CONTENT_LENGTH};
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureAccessKey, AzureCredential, AzureCredentialProvider, split_sas};
use object_store::client::HttpRequestBody;
use object_store::gcp::{GcpCredential, GcpCredentialProvider, GoogleCloudStorageBuilder};
use object_store::{CredentialProvider, StaticCredentialProvider};
use serde_json::{Value, json};
use url::Url;

use super::backend::{normal_url, region};
use super::fault::{Cause, Fault};
use super::settings::{is_printable, parse_url};
use super::transport::Transport;
use super::xml::Element;

/// The metadata service of all three clouds.
const METADATA_SERVICE: &str = "http://169.254.169.254";
/// Azure's service answers so while it is updated, for up to 70 s.
const AZURE_UPDATING: &[u16] = &[404, 410];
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
            let (transport, url) = (Transport::to_provider(settings, &[])?, metadata_service(&endpoint)?);
            Ok(Arc::new(Refreshing::new(move || aws_instance(transport.clone(), url.clone()).boxed())))
        }
        StoreAuth::WebIdentity { endpoint, role_arn, token_file } => {
            let amazon = format!("https://sts.{}.amazonaws.com", region(settings));
            let url = parse_url(if endpoint.is_empty() { &amazon } else { &endpoint });
            let mut url = url.map_err(|reason| Fault::new(Cause::Rejected, &reason))?;
            url.query_pairs_mut().extend_pairs([
                ("Action", "AssumeRoleWithWebIdentity"),
                ("Version", "2011-06-15"),
                ("RoleArn", role_arn.as_str()),
                ("RoleSessionName", "forebay"),
            ]);
            let transport = Transport::to_provider(settings, &[])?;
            Ok(Arc::new(Refreshing::new(move || {
                web_identity(transport.clone(), url.clone(), token_file.clone()).boxed()
            })))
        }
        StoreAuth::Container { endpoint, token_file } => {
            let (transport, url) = (Transport::to_provider(settings, &[])?, normal_url(&endpoint)?);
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
            let query = "api-version=2019-08-01&resource=https%3A%2F%2Fstorage.azure.com";
            let url = format!("{}/metadata/identity/oauth2/token?{query}", metadata_service(endpoint)?);
            let transport = Transport::to_provider(settings, AZURE_UPDATING)?;
            return Ok(Arc::new(Refreshing::new(move || azure_instance(transport.clone(), url.clone()).boxed())));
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
        StoreAuth::Instance { endpoint } => {
            let url = metadata_service(endpoint)? + "/computeMetadata/v1/instance/service-accounts/default/token";
            let transport = Transport::to_provider(settings, &[])?;
            Ok(Arc::new(Refreshing::new(move || google_instance(transport.clone(), url.clone()).boxed())))
        }
        _ => Ok(Arc::new(StaticCredentialProvider::new(GcpCredential { bearer: String::new() }))),
    }
}

async fn get_text(transport: &Transport, request: http::request::Builder) -> Result<String, Fault> {
    let request = request.body(HttpRequestBody::empty()).map_err(|_| unusable("the provider's token is not text"))?;
    Ok(String::from_utf8_lossy(&transport.send(request).await?.1).trim().to_owned())
}

async fn get_json(transport: &Transport, request: http::request::Builder) -> Result<Value, Fault> {
    Ok(serde_json::from_str(&get_text(transport, request).await?).unwrap_or_default())
}

fn access_token(reply: &Value) -> Result<String, Fault> {
    let token = reply["access_token"].as_str().filter(|token| is_printable(token));
    token.map(str::to_owned).ok_or_else(|| unusable("the metadata service returned no access_token"))
}

async fn google_instance(transport: Transport, url: String) -> Fetched<GcpCredential> {
    let reply = get_json(&transport, http::Request::get(url).header("metadata-flavor", "Google")).await?;
    let life = reply["expires_in"].as_u64().map_or(DEFAULT_LIFE, Duration::from_secs);
    Ok((GcpCredential { bearer: access_token(&reply)? }, life.min(DEFAULT_LIFE)))
}

async fn azure_instance(transport: Transport, url: String) -> Fetched<AzureCredential> {
    let reply = get_json(&transport, http::Request::get(url).header("metadata", "true")).await?;
    let end = reply["expires_on"].as_str().and_then(|text| DateTime::from_timestamp(text.parse().ok()?, 0));
    Ok((AzureCredential::BearerToken(access_token(&reply)?), end.map_or(DEFAULT_LIFE, time_until)))
}

/// Uses version 2 of Amazon's metadata service.
async fn aws_instance(transport: Transport, url: String) -> Fetched<AwsCredential> {
    let begin = http::Request::put(format!("{url}/latest/api/token")).header(CONTENT_LENGTH, "0");
    let session = get_text(&transport, begin.header("x-aws-ec2-metadata-token-ttl-seconds", "600")).await?;
    let about = |role: &str| {
        let request = http::Request::get(format!("{url}/latest/meta-data/iam/security-credentials/{role}"));
        request.header("x-aws-ec2-metadata-token", &session)
    };
    let role = get_text(&transport, about("")).await?;
    aws_credential(&get_json(&transport, about(&role)).await?, "the metadata service")
}

async fn read_token(file: &str) -> Result<String, Fault> {
    let token = tokio::fs::read_to_string(file).await;
    Ok(token.map_err(|error| unusable(&format!("cannot read the token file {file}: {error}")))?.trim().to_owned())
}

async fn web_identity(transport: Transport, mut url: Url, token_file: String) -> Fetched<AwsCredential> {
    let token = read_token(&token_file).await?;
    url.query_pairs_mut().append_pair("WebIdentityToken", &token);
    let reply = get_text(&transport, http::Request::post(url.as_str()).header(CONTENT_LENGTH, "0")).await?;
    let root = Element::parse(reply.as_bytes()).unwrap_or_default();
    let found = root.child("AssumeRoleWithWebIdentityResult").and_then(|result| result.child("Credentials"));
    let fields = found.iter().flat_map(|it| &it.children).map(|it| (it.name.clone(), json!(it.text.trim())));
    aws_credential(&Value::Object(fields.collect()), "STS")
}

async fn container(transport: Transport, url: String, token_file: String) -> Fetched<AwsCredential> {
    let mut request = http::Request::get(url);
    if !token_file.is_empty() {
        request = request.header(AUTHORIZATION, read_token(&token_file).await?);
    }
    aws_credential(&get_json(&transport, request).await?, "the container credentials service")
}

fn time_until(end: DateTime<Utc>) -> Duration {
    (end - Utc::now()).to_std().unwrap_or_default()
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
        Some(Ok(end)) => time_until(end.to_utc()),
        Some(Err(_)) => {
            return Err(unusable(&format!("{source} returned an Expiration that is not in RFC 3339 format")));
        }
    };
    Ok((AwsCredential { key_id, secret_key, token: field("SessionToken").or_else(|| field("Token")) }, life))
}
