//! `[ldap]` and `[[ldap_role]]`: signing in to the REST API and the dashboard with a directory's passwords.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

type Fault = (&'static str, &'static str, &'static str);

/// `[ldap]`: the directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Ldap {
    /// `ldaps://HOST`, or `ldap://HOST` for StartTLS. Blanks separate several servers. It is empty for no sign-in.
    pub url: String,
    /// PEM file with the CAs to trust; empty for the system's.
    pub ca_file: PathBuf,
    /// The account that searches; empty to search anonymously.
    pub bind_dn: String,
    /// A private file with that account's password.
    pub bind_password_file: PathBuf,
    /// Where users are.
    pub user_base: String,
    /// Finds a user. `%u` is the name.
    pub user_filter: String,
    /// Tells whether a group has a user. `%d` is the user's DN, and `%u` the name.
    pub group_filter: String,
}

impl Default for Ldap {
    fn default() -> Self {
        Self {
            url: String::new(),
            ca_file: PathBuf::new(),
            bind_dn: String::new(),
            bind_password_file: PathBuf::new(),
            user_base: String::new(),
            user_filter: "(uid=%u)".into(),
            group_filter: "(|(member=%d)(uniqueMember=%d)(memberUid=%u))".into(),
        }
    }
}

impl Ldap {
    pub(crate) fn impossible(&self, has_roles: bool) -> Option<Fault> {
        let is_relative = |path: &PathBuf| !path.as_os_str().is_empty() && !path.is_absolute();
        let is_url = |url: &str| url.starts_with("ldaps://") || url.starts_with("ldap://");
        Some(match &self.url {
            _ if *self == Self::default() && !has_roles => return None,
            url if !is_url(url) || !url.split_whitespace().all(is_url) => {
                ("url", "this is not the URL of a directory", "write it as in \"ldaps://ldap.example.org\"")
            }
            _ if !has_roles => ("url", "no group has a role, so no user could sign in", "add an [[ldap_role]] entry"),
            _ if self.user_base.is_empty() => {
                ("user_base", "it is missing", "write it as in \"ou=people,dc=example,dc=org\"")
            }
            _ if !self.user_filter.contains("%u") => {
                ("user_filter", "it does not name the user", "use %u for the name")
            }
            _ if !self.group_filter.contains("%u") && !self.group_filter.contains("%d") => {
                ("group_filter", "everybody would be a member", "use %d for the user's DN, or %u for the name")
            }
            _ if self.bind_dn.is_empty() != self.bind_password_file.as_os_str().is_empty() => {
                ("bind_password_file", "it goes with bind_dn", "write both, or neither")
            }
            _ if is_relative(&self.bind_password_file) => {
                ("bind_password_file", "it is relative", "write an absolute path")
            }
            _ if is_relative(&self.ca_file) => ("ca_file", "it is relative", "write an absolute path"),
            _ => return None,
        })
    }
}

/// One `[[ldap_role]]` entry. The first whose group has the user decides.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LdapRole {
    /// The group's DN.
    pub group: String,
    /// `read-only`, `org-admin` or `admin`.
    pub role: String,
    /// The organization to which the role is confined; empty for the whole cluster.
    #[serde(default)]
    pub organization: String,
}

impl LdapRole {
    pub(crate) fn impossible(&self) -> Option<Fault> {
        Some(match (self.role.as_str(), self.organization.is_empty()) {
            _ if !self.group.contains('=') => {
                ("group", "this is not a DN", "write it as in \"cn=hpc,dc=example,dc=org\"")
            }
            ("read-only", _) | ("admin", true) | ("org-admin", false) => return None,
            ("admin", false) => ("role", "admin is a role of the whole cluster", "write \"org-admin\""),
            ("org-admin", true) => ("organization", "org-admin needs one", "name it"),
            _ => ("role", "there is no such role", "write \"read-only\", \"org-admin\" or \"admin\""),
        })
    }
}
