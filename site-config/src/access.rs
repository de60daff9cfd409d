//! `[[access]]` and `[shared_tier]`, the rules on who may read and write which parts of the cold tiers, and `[remote]`,
//! the way in which users on other hosts reach the stager.

use std::path::PathBuf;

use forebay_control::client::StagerClient;
use forebay_control::remote::{Munge, Route};
use forebay_wire::store::SCHEMES;
use serde::{Deserialize, Serialize};

use crate::schema::SiteConfig;

/// One `[[access]]` entry. Below a `tier` that has entries, users may do only what one of them grants.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessRule {
    /// The URL of a tier, or of a directory in one.
    pub tier: String,
    /// Names of the users that the entry applies to. With no `users` and no `groups`, it applies to everybody.
    #[serde(default)]
    pub users: Vec<String>,
    /// Names of the groups whose members the entry applies to.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Prefixes below `tier` that may be staged in. `%u` is the user and `%g` any of the user's groups.
    #[serde(default)]
    pub read: Vec<String>,
    /// Prefixes below `tier` that may receive outputs.
    #[serde(default)]
    pub write: Vec<String>,
}

/// A line `[shared_tier."URL"]`. It is a header without keys, so that it can be appended to any file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedTier {}

/// Who may use which parts of the cold tiers. Where it says nothing about an object store, each user has only
/// [a prefix of their own](Self::home).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TierAccess {
    /// The `[[access]]` entries.
    pub rules: Vec<AccessRule>,
    /// The directories in which only `rules` limit users. Each ends with a slash.
    pub shared: Vec<String>,
}

/// Returns a URL with exactly one slash at its end.
pub fn as_directory(url: &str) -> String {
    format!("{}/", url.trim_suffix('/'))
}

impl TierAccess {
    /// Returns a user's own directory in the tier at `url`.
    pub fn home(url: &str, user: &str) -> String {
        format!("{}users/{user}/", as_directory(url))
    }

    /// Returns how to open the tier at `url` to all users. It ends with the line to add.
    pub fn how_to_share(url: &str) -> String {
        let key = toml::Value::from(url.trim_end_matches('/'));
        format!("add this line to the stager's site.toml and restart the stager: [shared_tier.{key}]")
    }

    /// Whether the site has decided about the whole directory at `url`.
    pub fn covers(&self, url: &str) -> bool {
        let (directory, mut roots) = (as_directory(url), self.rules.iter().map(AccessRule::root));
        roots.any(|root| directory.starts_with(&root)) || self.shared.iter().any(|root| directory.starts_with(root))
    }

    /// Returns a warning if `url` is a directory tier about which the site has decided nothing.
    pub fn warning(&self, url: &str) -> Option<String> {
        let text = "has no access rules, so only its file permissions keep users apart";
        (url.starts_with("file:") && !self.covers(url))
            .then(|| format!("{url} {text}: add an [[access]] entry for it to site.toml"))
    }

    /// Returns what users can reach in a new tier, unless the site has decided that.
    pub fn notice(&self, url: &str) -> Option<String> {
        let (home, how) = (Self::home(url, "USER"), Self::how_to_share(url));
        let closed = format!("{url} has no access rules, so each user reaches only {home}; to share all of it, {how}");
        self.warning(url).or((!self.covers(url)).then_some(closed))
    }
}

fn is_plain(path: &str) -> bool {
    path.is_empty() || path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

impl AccessRule {
    /// Returns `tier` with exactly one slash at its end.
    pub fn root(&self) -> String {
        as_directory(&self.tier)
    }

    /// Returns why the entry cannot work, and the remedy.
    pub(crate) fn fault(&self) -> Option<(String, &'static str)> {
        let root = self.root();
        let path = SCHEMES.iter().find_map(|scheme| root.strip_prefix(scheme));
        let path = path.filter(|path| !path.is_empty()).or(root.strip_prefix("file:///"));
        if !path.is_some_and(|path| is_plain(path.trim_suffix('/'))) {
            let remedy = "write the URL that `forebay fs tier list` shows, as in \"s3://bucket\"";
            return Some((format!("tier '{}' is not the URL of a tier", self.tier), remedy));
        }
        self.read.iter().chain(&self.write).find_map(|prefix| {
            let rest = prefix.replace("%%", "").replace("%u", "").replace("%g", "");
            let remedy = if rest.contains('%') {
                "use only %u, %g and %%"
            } else if rest.contains('*') {
                "leave the wildcard out: a prefix covers everything below it, and \"/\" the whole tier"
            } else if !is_plain(prefix.trim_matches('/')) {
                "write a path below the tier, as in \"users/%u/\""
            } else {
                return None;
            };
            Some((format!("'{prefix}' is not a prefix of {}", self.tier), remedy))
        })
    }
}

/// `[remote]`: how `forebay job` and `forebay dataset` reach the stager from login and compute nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Remote {
    /// Whether the stager accepts requests over the network.
    pub enabled: bool,
    /// The stager's host, or "auto" for Slurm's first `SlurmctldHost`.
    pub host: String,
    /// The stager's TCP port.
    pub port: u16,
    /// The `munge` to run; `unmunge` must be in the same directory.
    pub munge: PathBuf,
}

impl Default for Remote {
    fn default() -> Self {
        Self { enabled: true, host: "auto".into(), port: 7439, munge: "/usr/bin/munge".into() }
    }
}

impl SiteConfig {
    /// Returns a client that uses the socket on the stager's host, and the network on any other, unless that is off.
    pub fn stager_client(&self) -> StagerClient {
        let route = self.remote.enabled.then(|| Route {
            host: self.remote.host.clone(),
            port: self.remote.port,
            munge: Munge::new(self.remote.munge.clone()),
            slurm_conf: self.slurm.conf.clone(),
            scontrol: self.slurm.scontrol.clone(),
        });
        StagerClient::new(&self.socket.stagerd).with_route(route)
    }

    /// Returns who may use which parts of the cold tiers.
    pub fn tier_access(&self) -> TierAccess {
        let shared = self.shared_tier.keys().map(|url| as_directory(url)).collect();
        TierAccess { rules: self.access.clone(), shared }
    }
}
