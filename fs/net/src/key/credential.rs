//! A credential's file, which can stand wherever a key file does.
//!
//! ```text
//! credential NAME
//! private 64-HEXADECIMAL-DIGITS
//! host 64-HEXADECIMAL-DIGITS
//! ```
//!
//! Each `host` line is a public key that the storage hosts may prove. The process rewrites those lines when a rotation
//! of the cluster key changes them. Blank lines, letter case and comments after `#` do not count.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use forebay_wire::access::PublicKey;

use super::{KeyError, Secret, file, lock, to_hex};

/// The most `host` lines.
const MAX_HOST_KEYS: usize = 16;

/// The contents of the file.
pub(super) struct Stored {
    pub name: String,
    pub private_key: Secret,
    pub host_keys: Vec<PublicKey>,
}

/// The credential of this process.
pub(super) struct Credential {
    name: String,
    private_key: Secret,
    path: Option<PathBuf>,
    host_keys: Mutex<Vec<PublicKey>>,
    /// The host keys that the file had when it was last read or written. Locked while it is.
    in_file: Mutex<Vec<PublicKey>>,
    /// The host keys that a restarted process would trust.
    saved: Mutex<Vec<PublicKey>>,
    /// Limits the threads that a hanging file blocks to one.
    pub saving: std::sync::Arc<tokio::sync::Mutex<()>>,
}

fn unusable(path: &Path, reason: &str) -> KeyError {
    KeyError::Credential { path: path.to_owned(), reason: reason.to_owned() }
}

pub(super) fn not_the_cluster_key(path: &Path) -> KeyError {
    unusable(path, "is not the cluster key, which this needs: storage hosts and the administrator's machine have that")
}

pub(super) fn replaced(path: &Path) -> KeyError {
    unusable(path, "is not what this program was started with: remount, or restart the program, to use the new file")
}

pub(super) fn host_line(key: &PublicKey) -> String {
    format!("host {}", to_hex(key))
}

/// Parses a file. Returns `None` if it is not a credential at all.
pub(super) fn parse(path: &Path, text: &str) -> Result<Option<Stored>, KeyError> {
    let text = text.to_lowercase();
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    let lines: Vec<Vec<&str>> = lines.map(|line| line.split_whitespace().collect()).collect();
    if !lines.iter().any(|words| matches!(words.first(), Some(&("credential" | "private" | "host")))) {
        return Ok(None);
    }
    let (mut name, mut private_key, mut host_keys) = ("", None, Vec::new());
    for (number, words) in (1..).zip(&lines) {
        // The line may hold the secret, so the error does not show it.
        let damaged = || unusable(path, &format!("is damaged in line {number}: copy the file again"));
        match words[..] {
            [] => {}
            ["credential", given] => name = given,
            ["private", key] if private_key.is_none() => {
                private_key = Some(file::parse_key(key.as_bytes()).ok_or_else(damaged)?)
            }
            ["host", key] => host_keys.push(file::parse_key(key.as_bytes()).ok_or_else(damaged)?),
            _ => return Err(damaged()),
        }
    }
    match private_key.filter(|_| (1..=MAX_HOST_KEYS).contains(&host_keys.len())) {
        Some(private_key) => Ok(Some(Stored { name: name.to_owned(), private_key, host_keys })),
        None => Err(unusable(
            path,
            &format!("needs a 'private' line and 1 to {MAX_HOST_KEYS} 'host' lines: copy the file again"),
        )),
    }
}

impl Credential {
    pub fn new(Stored { name, private_key, host_keys }: Stored, path: Option<&Path>) -> Self {
        // A daemon changes its directory.
        let path = path.and_then(|path| std::path::absolute(path).ok());
        let [host_keys, in_file, saved] = [(); 3].map(|()| Mutex::new(host_keys.clone()));
        Self { name, private_key, path, host_keys, in_file, saved, saving: Default::default() }
    }

    pub fn host_keys(&self) -> Vec<PublicKey> {
        lock(&self.host_keys).clone()
    }

    /// The keys that a host is asked to prove. While the file lacks a new key, the connections use an old one, which
    /// prevents its retirement.
    pub fn offered_keys(&self) -> Vec<PublicKey> {
        if self.path.is_some() { lock(&self.saved).clone() } else { self.host_keys() }
    }

    pub fn text(&self) -> String {
        self.text_with(&self.host_keys())
    }

    fn text_with(&self, host_keys: &[PublicKey]) -> String {
        let hosts: String = host_keys.iter().map(|key| host_line(key) + "\n").collect();
        format!("credential {}\nprivate {}\n{hosts}", self.name, to_hex(&self.private_key))
    }

    /// Replaces the host keys. Returns whether they have changed.
    pub fn learn(&self, keys: Vec<PublicKey>) -> bool {
        (1..=MAX_HOST_KEYS).contains(&keys.len())
            && std::mem::replace(&mut *lock(&self.host_keys), keys.clone()) != keys
    }

    /// Reads the host keys of the file, which must still be this credential's. Sessions cannot pass to another one.
    fn read(&self, path: &Path) -> Result<Vec<PublicKey>, KeyError> {
        let stored = parse(path, &file::read_text(path)?)?.filter(|stored| stored.private_key == self.private_key);
        stored.map(|stored| stored.host_keys).ok_or_else(|| replaced(path))
    }

    /// Takes over the host keys of the file, if something else has changed them.
    pub fn reload(&self, path: &Path) -> Result<(), KeyError> {
        let mut in_file = lock(&self.in_file);
        let keys = self.read(path)?;
        if std::mem::replace(&mut *in_file, keys.clone()) != keys {
            lock(&self.saved).clone_from(&keys);
            self.learn(keys);
        }
        Ok(())
    }

    /// Writes the host keys into the file, so that the next process trusts them too. Blocks.
    pub fn save_host_keys(&self) {
        let (Some(path), mut in_file) = (&self.path, lock(&self.in_file)) else { return };
        let keys = self.host_keys();
        if *in_file == keys {
            return;
        }
        match file::replace(path, &self.text_with(&keys), || self.read(path).map(drop)) {
            Ok(()) => (*lock(&self.saved), *in_file) = (keys.clone(), keys),
            Err(error) => tracing::warn!(
                %error,
                "cannot save the hosts' new keys: add the 'host' line from 'forebay cluster key status' to the file"
            ),
        }
    }
}

#[cfg(test)]
#[path = "credential_tests.rs"]
mod tests;
