//! The API's tokens, and the file that holds their hashes.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use forebay_client::{ClientError, Cluster};
use forebay_program::input::read_text;
use forebay_wire::cluster::ClusterError;
use serde::{Deserialize, Serialize};

/// Maximum length of a token's name.
const NAME_MAX: usize = 64;

/// What a token may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Do what one user can do through the stager.
    User,
    /// Read the state of the cluster and of all jobs, or of one organization.
    ReadOnly,
    /// Also make changes within one organization.
    OrgAdmin,
    /// Make any change.
    Admin,
}

impl Role {
    /// Returns the role's name in flags and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::ReadOnly => "read-only",
            Self::OrgAdmin => "org-admin",
            Self::Admin => "admin",
        }
    }
}

impl std::str::FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::ReadOnly, Self::OrgAdmin, Self::Admin]
            .into_iter()
            .find(|role| role.name() == text)
            .ok_or("give read-only, org-admin or admin".into())
    }
}

/// A stored token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// Its name, which events show.
    pub name: String,
    pub role: Role,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// BLAKE3 of the secret. The secret is 256 random bits, so a slow hash would add nothing.
    hash: String,
    /// The organization to which it is confined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub organization: Option<TokenOrganization>,
    /// The name and id of the user whom it acts as.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<(String, u32)>,
}

/// The organization of a token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenOrganization {
    /// Its id. A later organization of the same name has another.
    pub id: u32,
    pub name: String,
    /// Its cluster. A cluster that is created again gives out the same ids. Tokens of release 0.3.0 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

impl TokenOrganization {
    /// Looks up an organization other than root.
    pub async fn find(cluster: &Cluster, name: &str) -> Result<Self, ClientError> {
        let map = cluster.current_map().await?;
        let policy = cluster.access_policy().await?;
        let found = policy.organizations.iter().find(|known| known.name == name);
        let found = found.ok_or_else(|| ClusterError::NotFound { what: "organization".into(), name: name.into() })?;
        Ok(Self { id: found.id, name: name.into(), cluster: Some(map.cluster.to_string()) })
    }
}

impl Token {
    /// Generates a token, and returns it with its secret.
    pub(super) fn generate(
        name: &str,
        role: Role,
        organization: Option<TokenOrganization>,
    ) -> anyhow::Result<(Self, String)> {
        let mut random = [0_u8; 32];
        getrandom::fill(&mut random).map_err(|error| anyhow::anyhow!("cannot get random bytes: {error}"))?;
        let secret = format!("fbt_{}", blake3::Hash::from_bytes(random).to_hex());
        let hash = blake3::hash(secret.as_bytes()).to_hex().to_string();
        Ok((
            Self { name: name.to_owned(), role, created_ms: crate::monitor::now_ms(), hash, organization, user: None },
            secret,
        ))
    }

    /// The name that events show. That of a sign-in begins with `ldap:`, which no stored token's can.
    pub(super) fn actor(&self) -> String {
        if self.name.contains(':') { self.name.clone() } else { format!("token:{}", self.name) }
    }
}

/// A request about a token that cannot be carried out.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The name is malformed.
    #[error("{0:?} is not a token name: use 1 to {NAME_MAX} letters, digits, '.', '_', '-' and '@'")]
    BadName(String),
    /// The name is taken.
    #[error("token '{0}' exists already: revoke it or choose another name")]
    Exists(String),
    /// The role and the organization do not go together.
    #[error("the role org-admin needs --org, and the role admin cannot have it")]
    Scope,
    /// The user does not exist, or is root.
    #[error("{0:?} is root, or no user of this machine: name an ordinary user")]
    User(String),
    /// No token has the name.
    #[error("there is no token {0:?}: see 'forebay admin token list'")]
    Unknown(String),
}

/// The tokens file. Every call reads it again, so a revoked token stops working at once.
#[derive(Clone, Debug)]
pub struct Tokens {
    path: PathBuf,
}

impl Tokens {
    /// Uses the file at `path`, which need not exist.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns all tokens.
    pub fn list(&self) -> anyhow::Result<Vec<Token>> {
        let path = self.path.display();
        let text = match read_text(&self.path, 16) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read.with_context(|| format!("cannot read the tokens file {path}"))?,
        };
        match text.trim() {
            "" => Ok(Vec::new()),
            text => serde_json::from_str(text)
                .with_context(|| format!("the tokens file {path} is damaged; delete it and create the tokens again")),
        }
    }

    /// Returns the token that has this secret.
    pub fn find(&self, secret: &str) -> anyhow::Result<Option<Token>> {
        let hash = blake3::hash(secret.as_bytes());
        // Hashes are compared in constant time.
        Ok(self.list()?.into_iter().find(|token| blake3::Hash::from_hex(&token.hash).is_ok_and(|own| own == hash)))
    }

    /// Creates a token and returns its secret, which is not stored.
    pub fn create(&self, name: &str, role: Role, organization: Option<TokenOrganization>) -> anyhow::Result<String> {
        if role != Role::ReadOnly && (role == Role::OrgAdmin) != organization.is_some() {
            return Err(TokenError::Scope.into());
        }
        self.add(Token::generate(name, role, organization)?)
    }

    /// The same for a token that acts as a user.
    pub fn create_for(&self, name: &str, user: &str) -> anyhow::Result<String> {
        let found = nix::unistd::User::from_name(user)?.filter(|found| !found.uid.is_root());
        let found = found.ok_or_else(|| TokenError::User(user.to_owned()))?;
        let (token, secret) = Token::generate(name, Role::User, None)?;
        self.add((Token { user: Some((found.name, found.uid.as_raw())), ..token }, secret))
    }

    fn add(&self, (token, secret): (Token, String)) -> anyhow::Result<String> {
        let name = token.name.clone();
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c));
        if !is_plain || !(1..=NAME_MAX).contains(&name.len()) {
            return Err(TokenError::BadName(name).into());
        }
        self.change(|tokens| {
            if tokens.iter().any(|token| token.name == name) {
                return Err(TokenError::Exists(name));
            }
            tokens.push(token);
            Ok(())
        })?;
        Ok(secret)
    }

    /// Deletes a token.
    pub fn revoke(&self, name: &str) -> anyhow::Result<()> {
        self.change(|tokens| {
            let at = tokens.iter().position(|token| token.name == name);
            tokens.remove(at.ok_or_else(|| TokenError::Unknown(name.to_owned()))?);
            Ok(())
        })
    }

    /// Rewrites the file under a lock, so that a concurrent change cannot bring back a revoked token.
    fn change(&self, edit: impl FnOnce(&mut Vec<Token>) -> Result<(), TokenError>) -> anyhow::Result<()> {
        let failed = || format!("cannot write the tokens file {}", self.path.display());
        let mut name = self.path.clone().into_os_string();
        name.push(".lock");
        let lock = std::fs::File::options().create(true).append(true).mode(0o600).open(name).with_context(failed)?;
        lock.lock().with_context(failed)?;
        let mut tokens = self.list()?;
        edit(&mut tokens)?;
        write_private(&self.path, &serde_json::to_vec_pretty(&tokens)?).with_context(failed)
    }
}

/// Replaces a file atomically and durably. Only its owner can read the new file.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    std::fs::File::open(dir)?.sync_all()
}

#[cfg(test)]
#[path = "tokens_tests.rs"]
mod tests;
