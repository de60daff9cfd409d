//! Wraps the secrets in the settings of an encrypted filesystem's tiers, each by itself. The cluster group can then
//! still change the other settings, and a new master key changes nothing here.

use forebay_crypto::{DataKey, from_hex};
use forebay_types::to_hex;
use forebay_wire::store::{Encryption, StoreAuth, StoreSettings};

/// Begins a wrapped secret. No real secret has a NUL.
const PREFIX: &str = "\0wrapped:";

/// The secrets among credentials.
pub fn of_auth(auth: &mut StoreAuth) -> Vec<&mut String> {
    match auth {
        StoreAuth::Keys { access_key, secret_key, session_token } => {
            vec![&mut access_key.0, &mut secret_key.0, &mut session_token.0]
        }
        StoreAuth::AzureKey(secret) | StoreAuth::AzureSas(secret) | StoreAuth::ServiceAccount(secret) => {
            vec![&mut secret.0]
        }
        StoreAuth::Process { command } => command.iter_mut().map(|word| &mut word.0).collect(),
        StoreAuth::Anonymous
        | StoreAuth::Instance { .. }
        | StoreAuth::Container { .. }
        | StoreAuth::WebIdentity { .. } => Vec::new(),
    }
}

/// The secret of a kind of server-side encryption, if it has one.
pub fn of_encryption(encryption: &mut Encryption) -> Option<&mut String> {
    if let Encryption::CustomerKey(key) = encryption { Some(&mut key.0) } else { None }
}

/// All secrets of a tier.
pub fn of_settings(settings: &mut StoreSettings) -> Vec<&mut String> {
    of_auth(&mut settings.auth).into_iter().chain(of_encryption(&mut settings.encryption)).collect()
}

/// Whether [`wrap`] has made this text.
pub fn is_wrapped(secret: &str) -> bool {
    secret.starts_with(PREFIX)
}

/// Wraps a secret in place, unless it is empty.
pub fn wrap(key: &DataKey, secret: &mut String) {
    if !secret.is_empty() {
        *secret = format!("{PREFIX}{}", to_hex(&forebay_crypto::wrap(&key.secrets_key(), secret.as_bytes())));
    }
}

/// Returns `None` if a wrapped secret is damaged or has another key.
pub fn unwrap(key: &DataKey, secret: &mut String) -> Option<()> {
    if let Some(digits) = secret.strip_prefix(PREFIX) {
        *secret = String::from_utf8(forebay_crypto::unwrap(&key.secrets_key(), &from_hex(digits)?)?).ok()?;
    }
    Some(())
}
