//! The sections of `site.toml` that [`SiteConfig`] lacks. That type is released and cannot grow.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::SiteError;
use crate::{Gateways, IoLimit, Ldap, LdapRole, S3, Seconds, Share, SiteConfig, Workspaces};

/// The further sections of `site.toml`, with defaults filled in.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Additions {
    /// `[workspace]`
    pub workspace: Workspaces,
    /// `[ldap]`
    pub ldap: Ldap,
    /// `[[ldap_role]]`
    pub ldap_role: Vec<LdapRole>,
    /// `[[io_limit]]`
    pub io_limit: Vec<IoLimit>,
    /// `[s3]`
    pub s3: S3,
    /// `[[share]]`
    pub share: Vec<Share>,
    /// `[gateways]`
    pub gateways: Gateways,
    job_keep: JobKeep,
}

/// `[job_keep]`
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct JobKeep {
    max: Seconds,
}

impl Default for JobKeep {
    fn default() -> Self {
        Self { max: Seconds(forebay_directive::MAX_DURATION_S) }
    }
}

impl Additions {
    pub(crate) const SECTIONS: [&'static str; 8] =
        ["workspace", "ldap", "ldap_role", "io_limit", "s3", "share", "gateways", "job_keep"];

    /// `[job_keep] max`: the longest time after its end for which `forebay job keep` keeps a job's scratch.
    #[must_use]
    pub fn max_job_keep(&self) -> Seconds {
        self.job_keep.max
    }

    /// Reads and checks the `site.toml` at `path`, and returns these sections.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, SiteError> {
        let path = path.as_ref();
        let bytes = forebay_program::input::read_limited(path, SiteConfig::MAX_MIB);
        let bytes = bytes.map_err(|error| SiteError::of_read(path, error))?;
        crate::check::parse_all(crate::check::decode(&bytes, path)?, path).map(|(_, additions)| additions)
    }

    /// The limits of a job in this partition: those of the first entry that names it, or names none.
    #[must_use]
    pub fn io_limit_of(&self, partition: &str) -> Option<&IoLimit> {
        let is_for_it =
            |limit: &&IoLimit| limit.partitions.is_empty() || limit.partitions.iter().any(|it| it == partition);
        self.io_limit.iter().find(is_for_it)
    }

    /// The values that cannot work: each with its section, its key, the cause and the remedy.
    pub(crate) fn impossible(&self) -> Vec<(&'static str, &'static str, &'static str, &'static str)> {
        let within = |section| move |(key, what, remedy)| (section, key, what, remedy);
        let mut found = Vec::from_iter(self.workspace.impossible().map(within("workspace")));
        found.extend(self.ldap.impossible(!self.ldap_role.is_empty()).map(within("ldap")));
        found.extend(self.ldap_role.iter().filter_map(LdapRole::impossible).map(within("ldap_role")));
        found.extend(self.io_limit.iter().filter_map(IoLimit::impossible).map(within("io_limit")));
        found.extend(self.s3.impossible().map(within("s3")));
        let of_shares = self.share.iter().enumerate().filter_map(|(at, share)| share.impossible(&self.share[..at]));
        found.extend(of_shares.map(within("share")));
        found.extend(self.gateways.impossible().map(within("gateways")));
        found
    }
}

#[cfg(test)]
#[path = "additions_tests.rs"]
mod tests;
