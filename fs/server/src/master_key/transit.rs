//! A key of the transit engine of Vault or OpenBao.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::{HeaderValue, LOCATION};
use reqwest::{Certificate, Client, Url};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The most of a reply that is read.
const REPLY_BYTES: usize = 64 << 10;

pub(super) struct Transit {
    /// The engine's URL, as in `https://host/v1/transit`.
    engine: String,
    name: String,
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
}

fn read(path: &Path) -> Result<String, String> {
    forebay_program::input::read_text(path, 1).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

impl Transit {
    pub fn new(text: &str) -> Result<Self, &'static str> {
        let form = "write the key's URL, as in https://vault.example.org:8200/v1/transit/keys/forebay";
        let url = Url::parse(text).ok().filter(|url| url.username().is_empty() && url.query().is_none()).ok_or(form)?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        if url.scheme() != "https" && !(url.scheme() == "http" && is_local) {
            return Err("keys would cross the network in clear text: use https");
        }
        let (engine, name) = url.as_str().trim_end_matches('/').rsplit_once("/keys/").ok_or(form)?;
        Ok(Self { engine: engine.into(), name: name.into(), token: None, token_file: None, ca_file: None })
    }

    pub async fn encrypt(&self, secret: &[u8]) -> Result<String, String> {
        self.call("encrypt", json!({ "plaintext": STANDARD.encode(secret) }), "ciphertext").await
    }

    pub async fn decrypt(&self, ciphertext: &str) -> Result<Vec<u8>, String> {
        let plaintext = self.call("decrypt", json!({ "ciphertext": ciphertext }), "plaintext").await?;
        STANDARD.decode(plaintext).map_err(|_| format!("the key service {} sent a damaged key", self.engine))
    }

    fn token(&self) -> Result<HeaderValue, String> {
        let token = match (&self.token_file, &self.token) {
            (Some(path), _) => read(path)?,
            (None, Some(token)) => token.clone(),
            (None, None) => return Err("the key service has no token: add a line 'token-file PATH' below it".into()),
        };
        let mut value = HeaderValue::from_str(token.trim()).map_err(|_| "the key service's token is not one word")?;
        value.set_sensitive(true);
        Ok(value)
    }

    fn client(&self) -> Result<Client, String> {
        // Only the named host may see the token.
        let builder = Client::builder().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none()).no_proxy();
        let builder = match &self.ca_file {
            Some(path) => {
                let found = Certificate::from_pem_bundle(read(path)?.as_bytes()).ok().filter(|all| !all.is_empty());
                builder.tls_certs_only(found.ok_or_else(|| format!("{} has no PEM certificate", path.display()))?)
            }
            None if self.engine.starts_with("http:") => builder.tls_certs_only([]),
            None => builder,
        };
        builder.build().map_err(|error| format!("cannot set up TLS ({error}): add a line 'ca-file PATH'"))
    }

    /// Posts a request, and returns one field of the reply's data.
    async fn call(&self, verb: &str, body: Value, field: &str) -> Result<String, String> {
        let engine = &self.engine;
        let unreachable = |error: reqwest::Error| {
            let cause = forebay_program::console::with_causes(&error.without_url());
            let cause =
                forebay_types::certificate::explain(&cause, "the file of a line 'ca-file PATH'").unwrap_or(cause);
            format!("the key service {engine} cannot be reached: {cause}")
        };
        let request = self.client()?.post(format!("{engine}/{verb}/{}", self.name));
        let request = request.header("X-Vault-Token", self.token()?).body(body.to_string());
        let (mut response, mut bytes) = (request.send().await.map_err(unreachable)?, Vec::new());
        if response.status().is_redirection() {
            let location = response.headers().get(LOCATION).and_then(|value| Url::parse(value.to_str().ok()?).ok());
            let active = location.map_or("another node".into(), |url| url.origin().ascii_serialization());
            let remedy = "name the active node or a load balancer before it, or turn on request forwarding";
            return Err(format!("the key service {engine} is a standby that redirects to {active}: {remedy}"));
        }
        while let Some(chunk) = response.chunk().await.map_err(unreachable)?.filter(|_| bytes.len() < REPLY_BYTES) {
            bytes.extend_from_slice(&chunk);
        }
        let reply: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        reply["data"][field].as_str().map(str::to_owned).ok_or_else(|| {
            let said = reply["errors"][0].as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
            let (status, name) = (response.status(), &self.name);
            format!("the key service {engine} refused to {verb} with '{name}' ({status}: {said}): check its seal and the token's policy")
        })
    }
}
