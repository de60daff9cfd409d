//! Signs users in with their LDAP passwords. Their tokens are only in memory, so a restart signs everybody out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use forebay_client::Cluster;
use forebay_types::Uuid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ldap::{Directory, Verdict};
use super::principals::Principals;
use super::problem::Problem;
use super::tokens::{Role, Token, TokenOrganization};
use crate::events::{self, Category, Severity};
use crate::monitor::now_ms;

const LIFETIME: Duration = Duration::from_secs(8 * 3600);
/// The most tokens of one user. A further sign-in ends the oldest.
const TOKENS_PER_USER: usize = 32;
/// The most failed attempts in [`FAILURE_WINDOW`] for one name, and from one address.
const FAILURES: [u32; 2] = [5, 20];
const FAILURE_WINDOW: Duration = Duration::from_secs(300);
/// The most names and addresses whose failures are counted. While there are more, further ones must wait.
const COUNTED: usize = 65_536;
const USER_BYTES: usize = 128;
/// How long a sign-in waits for its event. An outage of the cluster must not lock its administrators out.
const EVENT_TIME: Duration = Duration::from_secs(3);

/// A user's name and password.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The name in the directory.
    user: String,
    /// The password.
    password: String,
}

/// A successful sign-in.
#[derive(Serialize, JsonSchema)]
pub struct SignedIn {
    /// The secret to send as `Authorization: Bearer TOKEN`.
    token: String,
    /// Its role.
    role: String,
    /// The organization to which it is confined.
    organization: Option<String>,
    /// When it stops working, in milliseconds since 1970.
    expires_ms: u64,
}

/// The ways to sign in.
#[derive(Serialize, JsonSchema)]
pub struct Methods {
    /// Whether a name and a password work. Tokens always do.
    pub ldap: bool,
}

/// The result of signing out.
#[derive(Serialize, JsonSchema)]
pub struct SignedOut {
    /// False for a stored token, which only `forebay admin token revoke` ends.
    pub ended: bool,
}

#[derive(Default)]
pub struct SignIn {
    pub directory: Option<Directory>,
    /// By the hash of the secret, with the time of the sign-in.
    tokens: Mutex<HashMap<blake3::Hash, (Token, Instant)>>,
    /// For each name and address: the start of its window, and the attempts that have not succeeded.
    failures: Mutex<HashMap<String, (Instant, u32)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn record(cluster: &Cluster, id: Uuid, actor: &str, severity: Severity, text: &str) {
    let recording = events::record_once(cluster, id, actor, (Category::Access, severity), text);
    if !matches!(tokio::time::timeout(EVENT_TIME, recording).await, Ok(Ok(_))) {
        tracing::warn!(actor, text, "cannot record a sign-in in the event log");
    }
}

fn id_of(bytes: &[u8]) -> Uuid {
    let mut id = [0; 16];
    blake3::Hasher::new_derive_key("forebay 2026 sign-in event id").update(bytes).finalize_xof().fill(&mut id);
    Uuid(id)
}

impl SignIn {
    pub fn new(directory: Option<Directory>) -> Self {
        Self { directory, ..Self::default() }
    }

    pub fn find(&self, secret: &str) -> Option<Token> {
        let found = lock(&self.tokens).get(&blake3::hash(secret.as_bytes())).cloned();
        found.filter(|(_, since)| since.elapsed() < LIFETIME).map(|(token, _)| token)
    }

    pub fn sign_out(&self, secret: &str) -> SignedOut {
        SignedOut { ended: lock(&self.tokens).remove(&blake3::hash(secret.as_bytes())).is_some() }
    }

    /// Counts an attempt as failed in advance, so that concurrent ones cannot pass the limit.
    fn count(&self, parties: &[String; 2]) -> Result<(), Problem> {
        let mut failures = lock(&self.failures);
        failures.retain(|_, (start, count)| *count > 0 && start.elapsed() < FAILURE_WINDOW);
        let is_full = failures.len() >= COUNTED;
        if parties.iter().zip(FAILURES).any(|(party, most)| failures.get(party).map_or(is_full, |it| it.1 >= most)) {
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too many failed sign-ins: try again in 5 minutes",
            ));
        }
        parties.iter().for_each(|party| failures.entry(party.clone()).or_insert((Instant::now(), 0)).1 += 1);
        Ok(())
    }

    fn uncount(&self, parties: &[String; 2]) {
        let mut failures = lock(&self.failures);
        parties
            .iter()
            .for_each(|party| drop(failures.entry(party.clone()).and_modify(|it| it.1 = it.1.saturating_sub(1))));
    }

    fn keep(&self, token: Token, secret: &str) {
        let mut tokens = lock(&self.tokens);
        tokens.retain(|_, (_, since)| since.elapsed() < LIFETIME);
        let own = || tokens.iter().filter(|(_, (known, _))| known.name == token.name);
        if let Some((&oldest, _)) =
            own().min_by_key(|(_, (_, since))| *since).filter(|_| own().count() >= TOKENS_PER_USER)
        {
            tokens.remove(&oldest);
        }
        tokens.insert(blake3::hash(secret.as_bytes()), (token, Instant::now()));
    }

    pub async fn sign_in(&self, body: &[u8], address: IpAddr, principals: &Principals) -> Result<SignedIn, Problem> {
        let Some(directory) = &self.directory else {
            return Err(Problem::new(StatusCode::NOT_FOUND, "this site has no [ldap] in site.toml: use a token"));
        };
        // The parser's message could show the password.
        let login = forebay_program::input::text(body).ok().and_then(|body| serde_json::from_str(&body).ok());
        let Login { user, password } =
            login.ok_or_else(|| Problem::invalid("send a JSON object with 'user' and 'password'"))?;
        let user = user.trim().to_lowercase();
        if !(1..=USER_BYTES).contains(&user.len()) || user.contains(char::is_control) {
            return Err(Problem::invalid(format!("field 'user' must have 1 to {USER_BYTES} bytes of text")));
        }
        let (parties, cluster) =
            ([format!("user {user}"), format!("address {address}")], principals.of(None).await?.cluster);
        self.count(&parties)?;
        let verdict = directory.authenticate(&user, &password).await;
        if !matches!(verdict, Ok(Verdict::Wrong | Verdict::Refused(_))) {
            self.uncount(&parties);
        }
        let (status, text) = match verdict {
            Ok(Verdict::Role(found)) => return self.admit(&user, found, address, (&cluster, principals)).await,
            Ok(Verdict::Wrong) => (StatusCode::UNAUTHORIZED, "the name or the password is wrong"),
            Ok(Verdict::Refused(code)) => {
                tracing::info!(user, code, "the directory refuses an account");
                (
                    StatusCode::UNAUTHORIZED,
                    "the directory refuses this account, which may be locked: ask its administrator",
                )
            }
            Ok(Verdict::NoRole) => {
                (StatusCode::FORBIDDEN, "none of your groups has a role: an administrator can add an [[ldap_role]]")
            }
            Err(error) => {
                let text =
                    format!("the directory {} cannot be asked: {error:#}; tokens still work", directory.settings.url);
                tracing::warn!("{text}");
                return Err(Problem::unavailable(text));
            }
        };
        // The name is left out: it may be a password that was typed into the wrong field.
        let id = id_of(format!("{address} {}", now_ms() / 3_600_000).as_bytes());
        record(
            &cluster,
            id,
            "api",
            Severity::Info,
            &format!("refused a sign-in from {address} (the first in this hour)"),
        )
        .await;
        Err(Problem::new(status, text))
    }

    async fn admit(
        &self,
        user: &str,
        found: &forebay_site_config::LdapRole,
        address: IpAddr,
        (cluster, principals): (&Cluster, &Principals),
    ) -> Result<SignedIn, Problem> {
        let role: Role = found.role.parse().map_err(Problem::internal)?;
        let mut organization = None;
        if !found.organization.is_empty() {
            let failed = |error| {
                tracing::warn!("the [[ldap_role]] of group '{}' is unusable: {error}", found.group);
                Problem::unavailable(format!("the organization of your [[ldap_role]]: {error}"))
            };
            organization = Some(TokenOrganization::find(cluster, &found.organization).await.map_err(failed)?);
        }
        let principal = principals.of(organization.as_ref()).await?;
        let generated = Token::generate(&format!("ldap:{user}"), role, organization);
        let (token, secret) = generated.map_err(|error| Problem::internal(error.to_string()))?;
        let text = format!("signed in from {address} with the role {}", role.name());
        record(&principal.cluster, id_of(secret.as_bytes()), &token.actor(), Severity::Info, &text).await;
        let (organization, expires_ms) =
            (token.organization.clone().map(|it| it.name), now_ms() + LIFETIME.as_millis() as u64);
        self.keep(token, &secret);
        Ok(SignedIn { token: secret, role: role.name().into(), organization, expires_ms })
    }
}
