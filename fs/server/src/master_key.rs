//! The master key, which wraps the keys of encrypted filesystems. It is in a file, or in a key service that the file names.
//!
//! ```text
//! transit https://vault.example.org:8200/v1/transit/keys/forebay
//! token-file /run/vault/token
//! 64-HEXADECIMAL-DIGITS
//! ```
//!
//! The first key wraps, and all unwrap. The file is read for each use, so a change needs no restart.

mod transit;

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use forebay_crypto::{DataKey, KEY_BYTES, from_hex};
use forebay_types::to_hex;
use forebay_wire::access::WrappedKey;

use self::transit::Transit;

/// The file that hosts and commands read unless they are given another.
pub const DEFAULT_PATH: &str = "/etc/forebay/master.key";
/// Begins a key that is wrapped with a key from the file.
const FILE_PREFIX: &str = "file:";

/// Why a key cannot be wrapped or unwrapped. It never contains a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("master key {}: {reason}", path.display())]
pub struct MasterKeyError {
    /// The file.
    pub path: PathBuf,
    /// The cause and the remedy.
    pub reason: String,
}

enum Entry {
    Key([u8; KEY_BYTES]),
    Transit(Transit),
}

/// The file with the master keys, which need not exist.
#[derive(Clone, Debug)]
pub struct MasterKey(pub PathBuf);

fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
        let Some(first) = words.first() else { continue };
        // The line may hold a secret, so the error does not show it.
        let damaged = || format!("line {number} is neither 64 hexadecimal digits nor a setting of a key service");
        match (first.to_ascii_lowercase().as_str(), &words[1..], entries.last_mut()) {
            ("transit", [url], _) => {
                entries.push(Entry::Transit(Transit::new(url).map_err(|fault| format!("line {number}: {fault}"))?));
            }
            ("token", [token], Some(Entry::Transit(service))) => service.token = Some((*token).to_owned()),
            ("token-file", [path], Some(Entry::Transit(service))) => service.token_file = Some(path.into()),
            ("ca-file", [path], Some(Entry::Transit(service))) => service.ca_file = Some(path.into()),
            (digits, [], _) => {
                entries.push(Entry::Key(from_hex(digits).and_then(|key| key.try_into().ok()).ok_or_else(damaged)?));
            }
            _ => return Err(damaged()),
        }
    }
    if entries.is_empty() { Err("it has no key: copy it again from a storage host".into()) } else { Ok(entries) }
}

impl MasterKey {
    fn failed(&self, reason: String) -> MasterKeyError {
        MasterKeyError { path: self.0.clone(), reason }
    }

    async fn entries(&self) -> Result<Vec<Entry>, MasterKeyError> {
        let path = self.0.clone();
        let read = move || match (std::fs::metadata(&path), forebay_program::input::read_text(&path, 1)) {
            (Err(error), _) if error.kind() == std::io::ErrorKind::NotFound => {
                Err("it does not exist: copy it from a \
                storage host, or for the first encrypted filesystem write one with 'forebay cluster keygen'"
                    .to_owned())
            }
            (Err(error), _) | (_, Err(error)) => Err(error.to_string()),
            (Ok(found), _) if found.permissions().mode() & 0o077 != 0 => {
                Err(format!("other users can access it: chmod 600 {}", path.display()))
            }
            (_, Ok(text)) => parse(&text),
        };
        tokio::task::spawn_blocking(read)
            .await
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(|it| self.failed(it))
    }

    /// Wraps a key with the first master key.
    pub async fn wrap(&self, key: &DataKey) -> Result<WrappedKey, MasterKeyError> {
        let wrapped = match &self.entries().await?[0] {
            Entry::Key(master) => format!("{FILE_PREFIX}{}", to_hex(&forebay_crypto::wrap(master, key.bytes()))),
            Entry::Transit(service) => service.encrypt(key.bytes()).await.map_err(|reason| self.failed(reason))?,
        };
        Ok(WrappedKey { id: key.id(), wrapped })
    }

    /// Unwraps a key with whichever master key fits, and checks that it is the right one.
    pub async fn unwrap(&self, key: &WrappedKey) -> Result<DataKey, MasterKeyError> {
        self.find(key).await.map(|(_, found)| found)
    }

    /// [`Self::unwrap`] that fails unless the first master key fits, so that all the others can go.
    pub async fn unwrap_with_first(&self, key: &WrappedKey) -> Result<DataKey, MasterKeyError> {
        match self.find(key).await? {
            (1, found) => Ok(found),
            _ => Err(self.failed("its first key is not that of the other hosts: copy one file to all of them".into())),
        }
    }

    /// [`Self::unwrap`] that also returns which master key fits, counted from 1.
    pub async fn find(&self, key: &WrappedKey) -> Result<(usize, DataKey), MasterKeyError> {
        if key.id == forebay_cluster::LOST_KEY {
            return Err(self.failed(forebay_cluster::recovery::LOST_RECORD.into()));
        }
        let mut reason = "none of its keys fits: add the line of the master key that was used before".to_owned();
        let from_file = key.wrapped.strip_prefix(FILE_PREFIX).map(|digits| from_hex(digits).unwrap_or_default());
        for (number, entry) in (1..).zip(self.entries().await?) {
            let bytes = match (entry, &from_file) {
                (Entry::Key(master), Some(wrapped)) => forebay_crypto::unwrap(&master, wrapped),
                (Entry::Transit(service), None) => service.decrypt(&key.wrapped).await.map_err(|it| reason = it).ok(),
                _ => None,
            };
            if let Some(found) = bytes.and_then(|bytes| DataKey::from_bytes(&bytes)).filter(|it| it.id() == key.id) {
                return Ok((number, found));
            }
        }
        Err(self.failed(reason))
    }
}

#[cfg(test)]
#[path = "master_key_tests.rs"]
mod tests;
