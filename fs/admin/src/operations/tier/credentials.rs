//! Turns a credentials file, and the choice of a provider, into the way in which a tier's requests are authorized.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use forebay_directive::lookalike::Lookalike;
use forebay_wire::store::{Secret, StoreAuth};

use super::profiles::{self, Profile};

/// Limit of a file with credentials or certificates.
const FILE_MAX_BYTES: u64 = 512 * 1024;

/// A source of credentials that expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Provider {
    /// The identity of each host's virtual machine, from the cloud's metadata service.
    Instance,
    /// An AWS container credentials service at --provider-endpoint.
    Container,
    /// The role_arn and web_identity_token_file of the credentials file.
    WebIdentity,
    /// The credential_process of the credentials file, run on each storage host.
    Process,
}

/// What a credentials file says.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct Credentials {
    /// How requests are authorized.
    pub auth: StoreAuth,
    /// The Azure storage account.
    pub account: Option<String>,
    pub region: Option<String>,
    /// The URL of the store.
    pub endpoint: Option<String>,
}

/// Reads a text file. If it holds a secret, only its owner may be able to read it.
pub fn read_text(path: &Path, is_secret: bool) -> Result<String, String> {
    let unreadable = |error: std::io::Error| format!("cannot be read: {error}");
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mode = file.metadata().map_err(unreadable)?.permissions().mode();
    let mut bytes = Vec::new();
    file.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if is_secret && mode & 0o077 != 0 {
        return Err(format!("can be read by others: chmod 600 {}", path.display()));
    }
    if bytes.len() as u64 > FILE_MAX_BYTES {
        return Err(format!("is larger than {} KiB", FILE_MAX_BYTES >> 10));
    }
    forebay_program::input::text(&bytes).map_err(|error| format!("cannot be read: {error}"))
}

/// Parses a credentials file. `provider` is the one that the administrator has opted into, with its endpoint.
pub fn parse(text: &str, profile: Option<&str>, provider: Option<(Provider, &str)>) -> Result<Credentials, String> {
    if text.trim_end().replace("\r\n", "").contains('\r') {
        return Err("has lines that end with CR alone: save it with LF or CRLF".to_owned());
    }
    let profile = profiles::select(text, profile)?;
    let owned = |names: &[&str]| profile.get(names).map(str::to_owned);
    let auth = match provider {
        Some((provider, endpoint)) => provided(&profile, provider, endpoint)?,
        None if profile.get(&["type"]) == Some("service_account") => StoreAuth::ServiceAccount(Secret(text.into())),
        None => fixed(&profile)?,
    };
    let account = owned(&["accountname", "azurestorageaccount", "azurestorageaccountname", "account"]);
    let in_azure_cloud = || {
        let scheme = profile.get(&["defaultendpointsprotocol"]).unwrap_or("https");
        Some(format!("{scheme}://{}.blob.{}", account.as_ref()?, profile.get(&["endpointsuffix"])?))
    };
    Ok(Credentials {
        auth,
        region: owned(&["region", "defaultregion"]),
        endpoint: owned(&["endpointurls3", "s3endpointurl", "endpointurl", "endpoint", "blobendpoint"])
            .or_else(in_azure_cloud),
        account,
    })
}

fn fixed(profile: &Profile) -> Result<StoreAuth, String> {
    let secret = |names: &[&str]| profile.get(names).map(|value| Secret(value.to_owned()));
    let has = |names: &[&str]| profile.get(names).is_some();
    let (access_key, secret_key) = (secret(&["accesskey", "accesskeyid"]), secret(&["secretkey", "secretaccesskey"]));
    if has(&["webidentitytokenfile"]) {
        return Err("has a web_identity_token_file: to have the hosts use it, add --provider web-identity".to_owned());
    }
    if has(&["rolearn", "ssosession", "ssostarturl"]) || profile.get(&["type"]) == Some("authorized_user") {
        return Err("needs an assumed role or a login, which the hosts cannot do themselves: use a permanent key, or \
                    a credential_process with --provider process"
            .to_owned());
    }
    if let Some(key) = secret(&["accountkey", "azurestoragekey", "azurestorageaccountkey"]) {
        return Ok(StoreAuth::AzureKey(key));
    }
    if let Some(token) = secret(&["sastoken", "azurestoragesastoken", "sharedaccesssignature"]) {
        return Ok(StoreAuth::AzureSas(token));
    }
    match (access_key, secret_key) {
        (Some(access_key), Some(secret_key)) => {
            if let Some(found) = access_key.0.chars().chain(secret_key.0.chars()).find_map(Lookalike::of) {
                return Err(format!("has a key with {found}: paste the key again as plain text"));
            }
            let session_token = secret(&["sessiontoken", "securitytoken", "accesstoken", "token"]).unwrap_or_default();
            Ok(StoreAuth::Keys { access_key, secret_key, session_token })
        }
        _ if has(&["credentialprocess"]) => {
            Err("has a credential_process: to have the hosts run it, add --provider process".to_owned())
        }
        (Some(_), None) => Err("lacks secret_key=... or aws_secret_access_key=...".to_owned()),
        (None, Some(_)) => Err("lacks access_key=... or aws_access_key_id=...".to_owned()),
        (None, None) => {
            Err("lacks access_key=... and secret_key=..., or for Azure account_key=... or sas_token=...".to_owned())
        }
    }
}

/// Returns the settings of a provider, for which `profile` may be empty.
pub(super) fn provided(profile: &Profile, provider: Provider, endpoint: &str) -> Result<StoreAuth, String> {
    let need = |name: &str| {
        profile.get(&[name.replace('_', "").as_str()]).map(str::to_owned).ok_or_else(|| format!("lacks {name}=..."))
    };
    // The hosts have another working directory, and another PATH.
    let absolute = |name: &str, path: String| match path.starts_with('/') {
        true => Ok(path),
        false => Err(format!("needs an absolute path in {name}, which exists on every storage host")),
    };
    let path = |name: &str| absolute(name, need(name)?);
    let endpoint = endpoint.to_owned();
    Ok(match provider {
        Provider::Instance => StoreAuth::Instance { endpoint },
        Provider::Container => {
            let name = "container_authorization_token_file";
            let token_file = if need(name).is_ok() { path(name)? } else { String::new() };
            StoreAuth::Container { endpoint, token_file }
        }
        Provider::WebIdentity => StoreAuth::WebIdentity {
            endpoint,
            role_arn: need("role_arn")?,
            token_file: path("web_identity_token_file")?,
        },
        Provider::Process => {
            let words = words(&need("credential_process")?).ok_or("has an unclosed quote in credential_process")?;
            absolute("credential_process", words.first().cloned().unwrap_or_default())?;
            StoreAuth::Process { command: words.into_iter().map(Secret).collect() }
        }
    })
}

/// Splits a command at white space outside quotes. Nothing is expanded.
fn words(command: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut letters = command.chars();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            _ if quote == Some(letter) => quote = None,
            ('\\', None | Some('"')) => word.get_or_insert_default().push(letters.next()?),
            ('"' | '\'', None) => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (_, None) if letter.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
#[path = "credentials_tests.rs"]
mod tests;
