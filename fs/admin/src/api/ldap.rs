//! Checks a password against an LDAP directory, and finds the user's role. TLS is always used and verified.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use forebay_program::input::read_limited;
use forebay_site_config::{Ldap, LdapRole};
use ldap3::{LdapConnAsync, LdapConnSettings, Scope, SearchEntry, ldap_escape};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// The time for a whole sign-in.
const TIMEOUT: Duration = Duration::from_secs(8);
const NO_SUCH_OBJECT: u32 = 32;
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
    Role(&'a LdapRole),
}

/// Replaces `%u` and `%d` in one pass, so that a value is never read as a part of the filter.
fn filter(template: &str, user: &str, dn: &str) -> String {
    let with_dn = |part: &str| part.replace("%d", &ldap_escape(dn));
    template.split("%u").map(with_dn).collect::<Vec<_>>().join(&ldap_escape(user))
}

fn read_password(path: &Path) -> anyhow::Result<String> {
    let failed = || format!("cannot read [ldap] bind_password_file {}", path.display());
    let mode = std::fs::metadata(path).with_context(failed)?.permissions().mode();
    anyhow::ensure!(
        mode & 0o077 == 0,
        "other users can access [ldap] bind_password_file: chmod 600 {}",
        path.display()
    );
    let text = String::from_utf8(read_limited(path, 1).with_context(failed)?).with_context(failed)?;
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    anyhow::ensure!(!password.is_empty(), "[ldap] bind_password_file {} is empty: write the password", path.display());
    Ok(password.to_owned())
}

impl Directory {
    fn connection_settings(&self) -> anyhow::Result<LdapConnSettings> {
        let (path, uses_starttls) = (&self.settings.ca_file, self.settings.url.starts_with("ldap://"));
        let settings = LdapConnSettings::new().set_starttls(uses_starttls);
        if path.as_os_str().is_empty() {
            return Ok(settings);
        }
        let pem = read_limited(path, 1).with_context(|| format!("cannot read [ldap] ca_file {}", path.display()))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
        anyhow::ensure!(!roots.is_empty(), "[ldap] ca_file {} has no PEM certificate", path.display());
        Ok(settings.set_config(Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())))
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
        let asked = tokio::time::timeout(TIMEOUT, self.ask(user, password)).await;
        asked.map_err(|_| anyhow::anyhow!("no reply within {} s", TIMEOUT.as_secs()))?
    }

    async fn ask(&self, user: &str, password: &str) -> anyhow::Result<Verdict<'_>> {
        let Ldap { url, bind_dn, bind_password_file, user_base, user_filter, group_filter, .. } = &self.settings;
        let (connection, mut ldap) = LdapConnAsync::with_settings(self.connection_settings()?, url).await?;
        let conversation = async {
            if !bind_dn.is_empty() {
                let bound = ldap.simple_bind(bind_dn, &read_password(bind_password_file)?).await?.success();
                bound.context("the bind as [ldap] bind_dn failed")?;
            }
            let found = ldap.search(user_base, Scope::Subtree, &filter(user_filter, user, ""), NO_ATTRIBUTES).await?;
            let (entries, _) = found.success().context("the search in [ldap] user_base failed")?;
            let Ok([entry]) = <[_; 1]>::try_from(entries) else { return Ok(Verdict::Wrong) };
            let (dn, mut role) = (SearchEntry::construct(entry).dn, None);
            for candidate in &self.roles {
                let found =
                    ldap.search(&candidate.group, Scope::Base, &filter(group_filter, user, &dn), NO_ATTRIBUTES).await?;
                if found.1.rc == NO_SUCH_OBJECT {
                    tracing::warn!("the directory has no group '{}': correct that [[ldap_role]]", candidate.group);
                } else if !found.success()?.0.is_empty() {
                    role = Some(candidate);
                    break;
                }
            }
            let is_right = ldap.simple_bind(&dn, password).await?.rc == 0;
            Ok(if is_right { role.map_or(Verdict::NoRole, Verdict::Role) } else { Verdict::Wrong })
        };
        tokio::select! {
            biased;
            verdict = conversation => verdict,
            ended = connection.drive() => Err(ended.err().map_or(anyhow::anyhow!("it closed the connection"), Into::into)),
        }
    }
}
