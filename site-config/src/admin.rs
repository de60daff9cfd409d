//! `[admin]`: the daemon that serves the REST API and the dashboard, and calls the webhook.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// `[admin]`: the settings of `forebay admin serve`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Admin {
    /// Address of the REST API and the dashboard, as "IP:PORT"; empty for none.
    pub listen: String,
    /// PEM file with the server's certificate chain.
    pub certificate: PathBuf,
    /// PEM file with the certificate's private key.
    pub key: PathBuf,
    /// File with the hashes of the API's tokens.
    pub tokens: PathBuf,
    /// Directory for the capacity trend, the active alerts and the webhook's position.
    pub state: PathBuf,
    /// URL that receives events, or the absolute path of a private file with that URL; empty for none.
    pub webhook: String,
    /// Maximum number of requests per minute for each token, and for each address without a valid token.
    pub requests_per_minute: u32,
}

impl Default for Admin {
    fn default() -> Self {
        Self {
            listen: String::new(),
            certificate: "/etc/forebay/admin.crt".into(),
            key: "/etc/forebay/admin.key".into(),
            tokens: "/etc/forebay/admin-tokens.json".into(),
            state: "/var/lib/forebay/admin".into(),
            webhook: String::new(),
            requests_per_minute: 1_200,
        }
    }
}

impl Admin {
    /// Returns whether the daemon has anything to do.
    pub fn is_on(&self) -> bool {
        !self.listen.is_empty() || !self.webhook.is_empty()
    }

    /// Returns the address of the API; `None` if it is off.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen.parse().ok()
    }

    /// Returns the file with the webhook's URL; `None` if `webhook` is empty or the URL itself.
    pub fn webhook_file(&self) -> Option<&Path> {
        Some(Path::new(&self.webhook)).filter(|path| path.is_absolute())
    }

    /// Returns a warning if `webhook` is a URL with a user, a path or a query, which may be a secret.
    pub fn webhook_warning(&self) -> Option<String> {
        let text = "all users can read [admin] webhook in site.toml, and any secret in its URL: move the URL into a \
                    file with mode 0600, and write that file's path instead";
        self.without_secret().map(|_| text.into())
    }

    /// Returns `webhook` with everything but the scheme and the host hidden; `None` if it has nothing else.
    pub(crate) fn without_secret(&self) -> Option<String> {
        let (scheme, rest) = self.webhook.split_once("://").filter(|_| self.webhook_file().is_none())?;
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        (rest.trim_end_matches('/') != host).then(|| format!("{scheme}://{host}/(hidden)"))
    }

    /// The keys that cannot work, each with the cause and the remedy.
    pub(crate) fn impossible(&self) -> Vec<(&'static str, &'static str, &'static str)> {
        let mut found = Vec::new();
        if !self.listen.is_empty() && self.address().is_none() {
            found.push(("listen", "this is not an IP address with a port", "write it as in \"0.0.0.0:7443\""));
        }
        if !self.webhook.is_empty() && !["https://", "http://", "/"].iter().any(|start| self.webhook.starts_with(start))
        {
            found.push((
                "webhook",
                "this is not an HTTP URL or an absolute path",
                "write it as in \"/etc/forebay/webhook.url\"",
            ));
        }
        if self.requests_per_minute == 0 {
            found.push(("requests_per_minute", "every request would be refused", "write at least 1"));
        }
        found
    }
}
