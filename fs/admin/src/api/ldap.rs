//! Checks a password against an LDAP directory, and finds the user's role. TLS is always used and verified.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use forebay_program::input::read_text;
use forebay_site_config::{Ldap, LdapRole};
use ldap3::{LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, ldap_escape};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// The time for a whole sign-in at one server.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The same while further servers remain.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;
/// The codes for an account that is locked, disabled or without a password. Another server is not asked.
const REFUSALS: [u32; 4] = [19, 48, 50, 53];
/// Asks for no attributes.
const NO_ATTRIBUTES: [&str; 1] = ["1.1"];

/// A directory, and the roles of its groups.
#[derive(Clone)]
pub struct Directory {
    /// `[ldap]`
    pub settings: Ldap,
    /// `[[ldap_role]]`
    pub roles: Vec<LdapRole>,
}

/// What the directory says.
pub enum Verdict<'a> {
    /// There is no such user, or the password is wrong.
    Wrong,
    /// The user is in no group that has a role.
    NoRole,
    /// The directory refuses the account with this code, as it does a locked one.
    Refused(u32),
    Role(&'a LdapRole),
}

/// Replaces `%u` and `%d` in one pass, so that a value is never read as a part of the filter.
fn filter(template: &str, user: &str, dn: &str) -> String {
    let with_dn = |part: &str| part.replace("%d", &ldap_escape(dn));
    template.split("%u").map(with_dn).collect::<Vec<_>>().join(&ldap_escape(user))
}

/// The attributes that a filter compares with the user's name.
fn name_attributes(template: &str) -> Vec<&str> {
    template.split('(').filter_map(|test| Some(test.split_once("=%u")?.0)).chain(NO_ATTRIBUTES).collect()
}

fn explain(error: LdapError) -> anyhow::Error {
    forebay_types::certificate::explain(&error.to_string(), "[ldap] ca_file").map_or(error.into(), anyhow::Error::msg)
}

fn read_password(path: &Path) -> anyhow::Result<String> {
    let failed = || format!("cannot read [ldap] bind_password_file {}", path.display());
    let mode = std::fs::metadata(path).with_context(failed)?.permissions().mode();
    anyhow::ensure!(
        mode & 0o077 == 0,
        "other users can access [ldap] bind_password_file: chmod 600 {}",
        path.display()
    );
    let text = read_text(path, 1).with_context(failed)?;
    let password = text.trim_end_matches(['\r', '\n']);
    anyhow::ensure!(!password.is_empty(), "[ldap] bind_password_file {} is empty: write the password", path.display());
    Ok(password.to_owned())
}

impl Directory {
    fn connection_settings(&self) -> anyhow::Result<LdapConnSettings> {
        let (path, settings) = (&self.settings.ca_file, LdapConnSettings::new());
        if path.as_os_str().is_empty() {
            return Ok(settings);
        }
        let pem = read_text(path, 1).with_context(|| format!("cannot read [ldap] ca_file {}", path.display()))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        anyhow::ensure!(!roots.is_empty(), "[ldap] ca_file {} has no PEM certificate", path.display());
        let provider = Arc::new(tokio_rustls::rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        Ok(settings.set_config(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())))
    }

    /// Fails if a file of the settings cannot be used.
    pub fn check_files(&self) -> anyhow::Result<()> {
        if !self.settings.bind_dn.is_empty() {
            read_password(&self.settings.bind_password_file)?;
        }
        self.connection_settings().map(drop)
    }

    /// An error means that the directory could not be asked.
    pub async fn authenticate(&self, user: &str, password: &str) -> anyhow::Result<Verdict<'_>> {
        // A directory takes a bind without a password as anonymous, and accepts it.
        if password.is_empty() {
            return Ok(Verdict::Wrong);
        }
        self.ask_any(user, Some(password), &mut Vec::new()).await
    }

    /// Finds a user's role as a sign-in does, without the password. It adds a line to `steps` for each request.
    pub async fn find_role(&self, user: &str, steps: &mut Vec<String>) -> anyhow::Result<&LdapRole> {
        match self.ask_any(&user.trim().to_lowercase(), None, steps).await.context("the directory cannot be asked")? {
            Verdict::Role(role) => Ok(role),
            Verdict::NoRole => anyhow::bail!("{user:?} has no role: check [ldap] group_filter and each [[ldap_role]]"),
            _ => anyhow::bail!("exactly one entry must match {user:?}: check [ldap] user_base and user_filter"),
        }
    }

    async fn ask_any(
        &self,
        user: &str,
        password: Option<&str>,
        steps: &mut Vec<String>,
    ) -> anyhow::Result<Verdict<'_>> {
        let (urls, mut causes) = (self.settings.url.split_whitespace().collect::<Vec<_>>(), Vec::new());
        for url in &urls {
            let limit = if causes.len() + 1 < urls.len() { FAILOVER_TIMEOUT } else { TIMEOUT };
            causes.push(match tokio::time::timeout(limit, self.ask(url, user, password, steps)).await {
                Ok(Ok(verdict)) => return Ok(verdict),
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => format!("no reply within {} s", limit.as_secs()),
            });
            if let Some(next) = urls.get(causes.len()) {
                tracing::warn!("the directory {url} cannot be asked: {}; trying {next}", causes[causes.len() - 1]);
            }
        }
        anyhow::bail!("{}", causes.join("; the next server: "))
    }

    async fn ask(
        &self,
        url: &str,
        user: &str,
        password: Option<&str>,
        steps: &mut Vec<String>,
    ) -> anyhow::Result<Verdict<'_>> {
        let Ldap { bind_dn, bind_password_file, user_base, user_filter, group_filter, .. } = &self.settings;
        let settings = self.connection_settings()?.set_starttls(url.starts_with("ldap://"));
        let (connection, mut ldap) = LdapConnAsync::with_settings(settings, url).await.map_err(explain)?;
        steps.push(format!("connected to {url}"));
        let conversation = async {
            if !bind_dn.is_empty() {
                let bound = ldap.simple_bind(bind_dn, &read_password(bind_password_file)?).await?.success();
                bound.context("the bind as [ldap] bind_dn failed")?;
                steps.push(format!("bound as {bind_dn}"));
            }
            let is_user = filter(user_filter, user, "");
            let found = ldap.search(user_base, Scope::Subtree, &is_user, name_attributes(user_filter)).await?;
            let (entries, _) = found.success().context("the search in [ldap] user_base failed")?;
            steps.push(format!("entries that match {is_user} below {user_base}: {}", entries.len()));
            let Ok([entry]) = <[_; 1]>::try_from(entries) else { return Ok(Verdict::Wrong) };
            let (SearchEntry { dn, attrs, .. }, mut role) = (SearchEntry::construct(entry), None);
            steps.push(format!("the entry is {dn}"));
            // The search has ignored the case of the name, and `memberUid` does not.
            let own = attrs.values().flatten().find(|name| *name != user && name.to_lowercase() == user);
            let mut is_member = filter(group_filter, user, &dn);
            if let Some(own) = own {
                let enclosed = |test: String| if test.starts_with('(') { test } else { format!("({test})") };
                is_member = format!("(|{}{})", enclosed(is_member), enclosed(filter(group_filter, own, &dn)));
            }
            for candidate in &self.roles {
                let found = ldap.search(&candidate.group, Scope::Base, &is_member, NO_ATTRIBUTES).await?;
                let group = &candidate.group;
                if found.1.rc == NO_SUCH_OBJECT {
                    tracing::warn!("the directory has no group '{group}': correct that [[ldap_role]]");
                    steps.push(format!("{group} does not exist"));
                } else if found.success()?.0.is_empty() {
                    steps.push(format!("{group} does not match {is_member}"));
                } else {
                    steps.push(format!("{group} matches {is_member}"));
                    role = Some(candidate);
                    break;
                }
            }
            let verdict = role.map_or(Verdict::NoRole, Verdict::Role);
            let Some(password) = password else { return Ok(verdict) };
            let bound = ldap.simple_bind(&dn, password).await?;
            if bound.rc == INVALID_CREDENTIALS {
                return Ok(Verdict::Wrong);
            }
            if REFUSALS.contains(&bound.rc) {
                return Ok(Verdict::Refused(bound.rc));
            }
            bound.success().context("it did not check the password")?;
            Ok(verdict)
        };
        tokio::select! {
            biased;
            verdict = conversation => verdict,
            ended = connection.drive() => Err(ended.err().map_or(anyhow::anyhow!("it closed the connection"), Into::into)),
        }
    }
}
