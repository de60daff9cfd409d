//! Validates a tier's URL and settings. `object_store` panics on a value that does not fit into a URL or a header.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use forebay_wire::store::{Encryption, Endpoint, Secret, StoreAuth, StoreSettings};
use forebay_wire::tier::TierError;
use url::Url;

use crate::name;

const ENDPOINTS_MAX: usize = 64;
const WEIGHT_MAX: u16 = 1000;
const CUSTOMER_KEY_BYTES: usize = 32;

/// The API of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    S3,
    Azure,
    Gcs,
}

/// The root of a tier.
#[derive(Clone, Debug)]
pub(super) struct Root {
    pub kind: Kind,
    scheme: String,
    /// The bucket or container.
    pub bucket: String,
    pub prefix: String,
}

impl Root {
    pub fn parse(url: &str) -> Result<Self, TierError> {
        let invalid = |what: &str| TierError::Invalid { reason: format!("tier URL '{}' {what}", url.escape_debug()) };
        let (scheme, rest) = url.split_once(':').unwrap_or_default();
        let kind = match scheme {
            "s3" => Kind::S3,
            "az" => Kind::Azure,
            "gs" => Kind::Gcs,
            _ => return Err(invalid("begins with none of file:///, s3://, az:// and gs://")),
        };
        let location = rest.strip_prefix("//").unwrap_or_default();
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        // Ceph writes a tenant before a colon.
        if bucket.is_empty() || bucket.starts_with('.') || !is_word(bucket, ".-_:") {
            return Err(invalid(&format!("names no valid bucket: write {scheme}://bucket/prefix")));
        }
        name::check(prefix).map_err(|reason| invalid(&format!("is invalid: {reason}")))?;
        Ok(Self { kind, scheme: scheme.to_owned(), bucket: bucket.to_owned(), prefix: prefix.to_owned() })
    }

    pub fn bucket_url(&self) -> String {
        format!("{}://{}", self.scheme, self.bucket)
    }

    /// Returns the prefix of the full keys below a directory of the tier.
    pub fn key_prefix(&self, directory: &str) -> String {
        match name::join(&self.prefix, directory) {
            path if path.is_empty() => path,
            path => path + "/",
        }
    }
}

fn is_word(text: &str, punctuation: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// Whether a credential can be part of an HTTP header.
pub(super) fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Parses the URL of an endpoint. The error does not repeat a URL that may hold a credential.
pub(super) fn parse_url(text: &str) -> Result<Url, String> {
    let text = text.trim();
    if text.contains(['@', '?', '#']) {
        return Err("an endpoint has no user name, query or fragment: put credentials in the --credentials file".into());
    }
    let shown = text.escape_debug();
    if !text.contains("://") {
        return Err(format!("endpoint '{shown}' has no scheme: write https://{shown}, or http://{shown} without TLS"));
    }
    let url = Url::parse(text).map_err(|error| format!("endpoint '{shown}' is not a URL: {error}"))?;
    let fits_request = url.as_str().parse::<http::Uri>().is_ok() && !text.contains(char::is_whitespace);
    if !matches!(url.scheme(), "http" | "https") || !fits_request {
        return Err(format!("endpoint '{shown}' is not of the form https://HOST[:PORT] or http://HOST[:PORT]"));
    }
    Ok(url)
}

/// Parses comma-separated endpoints, each of which may be followed by `,weight=N`.
pub fn parse_endpoints(text: &str) -> Result<Vec<Endpoint>, TierError> {
    let invalid = |reason| TierError::Invalid { reason };
    let mut endpoints: Vec<Endpoint> = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        if let (Some(weight), Some(last)) = (item.strip_prefix("weight="), endpoints.last_mut()) {
            let valid = weight.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight));
            let wrong = || invalid(format!("the weight of endpoint {} is not from 1 to {WEIGHT_MAX}", last.url));
            last.weight = valid.ok_or_else(wrong)?;
            continue;
        }
        let url = parse_url(item).map_err(invalid)?.as_str().trim_end_matches('/').to_owned();
        if endpoints.iter().any(|other| other.url == url) {
            return Err(invalid(format!("endpoint {url} is given twice: give it once, with ',weight=2'")));
        }
        endpoints.push(Endpoint { url, weight: 1 });
    }
    Ok(endpoints)
}

/// Checks that the settings suit the tier at `url`, without contacting anything.
pub fn check_settings(url: &str, settings: &StoreSettings) -> Result<(), TierError> {
    if Root::parse(url).is_ok_and(|root| root.kind == Kind::S3 && root.bucket.ends_with("--x-s3")) {
        let reason =
            format!("{url} is a directory bucket of S3 Express, which is not supported: use a general purpose bucket");
        return Err(TierError::Invalid { reason });
    }
    crate::Tier::open_with(url, settings, None).map(drop)
}

/// Returns why the settings do not suit a store.
pub(super) fn check(kind: Kind, settings: &StoreSettings) -> Result<(), String> {
    let refuse = |wrong: bool, reason: &str| if wrong { Err(reason.to_owned()) } else { Ok(()) };
    let count = settings.endpoints.len();
    refuse(count > ENDPOINTS_MAX, &format!("it has more than {ENDPOINTS_MAX} endpoints"))?;
    refuse(!is_word(&settings.region, "-_.:"), "--region has characters other than letters, digits, '-', '_' and '.'")?;
    let s3_only = settings.virtual_host || settings.checksum || settings.encryption != Encryption::BucketDefault;
    refuse(kind != Kind::S3 && s3_only, "--addressing, --sse and --checksum are for s3:// only")?;
    refuse(kind != Kind::S3 && !settings.region.is_empty(), "--region is for s3:// only")?;
    let has_account = !(settings.account.is_empty() || kind == Kind::S3 && settings.requester_pays());
    refuse(kind != Kind::Azure && has_account, "a storage account is for az:// only")?;
    refuse(kind == Kind::Azure && settings.account.is_empty(), "it has no storage account: give --account")?;
    refuse(!is_word(&settings.account, ""), "a storage account's name has only letters and digits")?;
    match &settings.encryption {
        Encryption::Kms { key_id } => {
            refuse(!is_printable(key_id), "--sse-kms-key has a space or a special character")?
        }
        Encryption::CustomerKey(key) => {
            let fits = BASE64_STANDARD.decode(&key.0).is_ok_and(|key| key.len() == CUSTOMER_KEY_BYTES);
            refuse(!fits, "the SSE-C key is not 32 bytes in base64: create one with 'openssl rand -base64 32'")?;
        }
        Encryption::BucketDefault | Encryption::StoreKey => {}
    }
    let suits = match &settings.auth {
        StoreAuth::Anonymous | StoreAuth::Instance { .. } => true,
        StoreAuth::AzureKey(_) | StoreAuth::AzureSas(_) => kind == Kind::Azure,
        StoreAuth::ServiceAccount(_) => kind == Kind::Gcs,
        _ => kind == Kind::S3,
    };
    let needs = match kind {
        Kind::S3 => "s3:// needs an access key and a secret key",
        Kind::Azure => "az:// needs an account key, a SAS token or --provider instance",
        Kind::Gcs => "gs:// needs a service account's JSON key or --provider instance; HMAC keys work with s3://",
    };
    refuse(!suits, &format!("the credentials are for another kind of store: {needs}"))?;
    refuse(
        !secrets(settings).iter().all(|secret| is_printable(&secret.0)),
        "a credential has a space or non-ASCII text",
    )
}

/// Returns the secrets that a store could repeat in an error message.
pub(super) fn secrets(settings: &StoreSettings) -> Arc<[Secret]> {
    let mut secrets = match &settings.auth {
        StoreAuth::Keys { access_key, secret_key, session_token } => vec![access_key, secret_key, session_token],
        StoreAuth::AzureKey(secret) | StoreAuth::AzureSas(secret) => vec![secret],
        _ => Vec::new(),
    };
    if let Encryption::CustomerKey(key) = &settings.encryption {
        secrets.push(key);
    }
    secrets.into_iter().cloned().collect()
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
