//! The secret with which a process proves itself to the hosts: the cluster key, or a [credential](credential).
//!
//! During a rotation a process holds several keys. It connects with the first, the *current* key, and accepts any of
//! them. Keys are never printed, only their fingerprints.

mod credential;
mod file;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::to_hex;
use forebay_wire::access::PublicKey;
use forebay_wire::keys::{KeyStatus, KeyUse, PEERS_PER_KEY};
use tokio::sync::watch;

use self::credential::Credential;
pub use self::file::KeyFile;

/// Size of a key.
const KEY_BYTES: usize = 32;
/// Most keys in a key file.
const MAX_KEYS: usize = 4;
/// Interval between reads of a watched key file.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How long a handshake waits until a credential's file has the hosts' keys.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
const FINGERPRINT_CONTEXT: &str = "forebay 2026 cluster key fingerprint";
const KEY_PAIR_CONTEXT: &str = "forebay 2026 tls key pair";

/// 32 random bytes known only to the hosts and clients of one cluster.
type Secret = [u8; KEY_BYTES];

/// The cluster keys that a process holds, normally one, or else its credential. Clones share them.
#[derive(Clone)]
pub struct ClusterKey(Arc<Shared>);

struct Shared {
    ring: watch::Sender<Ring>,
    /// If set, the ring holds only the private key of this credential.
    credential: Option<Credential>,
    /// Why the last read of the watched file failed.
    problem: Mutex<Option<String>>,
    /// Number of open incoming connections, by fingerprint and peer name.
    connections: Mutex<BTreeMap<(String, String), u32>>,
}

struct Ring {
    /// The current key first. Never empty.
    held: Vec<Secret>,
    /// The last keys that have left the file.
    retired: Vec<Secret>,
}

/// Why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// It cannot be read or written.
    #[error("cluster key {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        source: std::io::Error,
    },
    /// Saving would overwrite an existing key.
    #[error("cluster key {path} exists already: remove it first if its cluster no longer exists")]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// Other users can read or change the file.
    #[error(
        "cluster key {path} has mode {mode:04o}, so others can access it: chmod 600 {path}, and if it has been \
             so for long, make a new one"
    )]
    Mode {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// It does not hold a key.
    #[error(
        "cluster key {path} does not hold 64 hexadecimal digits on each of 1 to {MAX_KEYS} lines: copy it again from \
         a host"
    )]
    Format {
        /// The file.
        path: PathBuf,
    },
    /// The operating system's random number generator failed.
    #[error("no random bytes for a cluster key: {reason}")]
    Random {
        /// Its error message.
        reason: String,
    },
    /// A step of a rotation was refused.
    #[error("cluster key {path} is unchanged: {reason}")]
    Step {
        /// The file.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
    /// It holds a credential that cannot be used here.
    #[error("credential {path} {reason}")]
    Credential {
        /// The file.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
}

impl ClusterKey {
    fn of(held: Vec<Secret>, credential: Option<Credential>) -> Self {
        let ring = watch::Sender::new(Ring { held, retired: Vec::new() });
        Self(Arc::new(Shared { ring, credential, problem: Mutex::default(), connections: Mutex::default() }))
    }

    /// Generates a random key.
    pub fn generate() -> Result<Self, KeyError> {
        Ok(Self::from_bytes(random_secret()?))
    }

    /// Creates a key from raw bytes.
    pub fn from_bytes(key: [u8; KEY_BYTES]) -> Self {
        Self::of(vec![key], None)
    }

    /// Reads the file at `path` once. It has cluster keys or a credential.
    pub fn load(path: &Path) -> Result<Self, KeyError> {
        let text = file::read_text(path)?;
        match credential::parse(path, &text)? {
            Some(stored) => Ok(Self::of(vec![stored.private_key], Some(Credential::new(stored, Some(path))))),
            None => Ok(Self::of(file::keys_in(path, &text)?, None)),
        }
    }

    /// Fails if the file at `path`, which this was read from, holds a credential.
    pub fn need_cluster_key(&self, path: &Path) -> Result<(), KeyError> {
        if self.is_credential() { Err(credential::not_the_cluster_key(path)) } else { Ok(()) }
    }

    /// Generates a credential that trusts the hosts with these cluster keys, or those that this credential trusts. The
    /// cluster must then register its [public key](Self::public_key).
    pub fn new_credential(&self, name: &str) -> Result<Self, KeyError> {
        let host_keys =
            if self.is_credential() { self.host_keys() } else { self.each().iter().map(Self::public_key).collect() };
        let stored = credential::Stored { name: name.to_owned(), private_key: random_secret()?, host_keys };
        Ok(Self::of(vec![stored.private_key], Some(Credential::new(stored, None))))
    }

    /// Whether this is a credential instead of the cluster key.
    pub fn is_credential(&self) -> bool {
        self.0.credential.is_some()
    }

    /// The key that this process proves under TLS.
    pub fn public_key(&self) -> PublicKey {
        crate::tls::public_key(&self.private_key())
    }

    /// The line of a credential's file that makes it trust the hosts with the current cluster key.
    pub fn host_line(&self) -> String {
        credential::host_line(&self.public_key())
    }

    /// The fingerprints of the keys, the current one first.
    pub fn fingerprints(&self) -> Vec<String> {
        self.held().iter().map(fingerprint).collect()
    }

    pub(crate) fn private_key(&self) -> Secret {
        if self.is_credential() { self.current() } else { self.derive(KEY_PAIR_CONTEXT) }
    }

    /// The keys of which a host must prove one.
    pub(crate) fn host_keys(&self) -> Vec<PublicKey> {
        self.0.credential.as_ref().map_or_else(|| vec![self.public_key()], Credential::host_keys)
    }

    /// The keys of which a host should prove one, if it can.
    pub(crate) fn offered_host_keys(&self) -> Vec<PublicKey> {
        self.0.credential.as_ref().map_or_else(|| self.host_keys(), Credential::offered_keys)
    }

    /// Makes a credential trust the keys that an authenticated host has listed, and no others.
    pub(crate) async fn learn_host_keys(&self, keys: Vec<PublicKey>) {
        let Some(credential) = &self.0.credential else { return };
        credential.learn(keys);
        if credential.offered_keys() != credential.host_keys() {
            let (shared, saving) = (self.0.clone(), credential.saving.clone());
            let save = async move {
                let turn = saving.lock_owned().await;
                tokio::task::spawn_blocking(move || (shared.credential.as_ref().map(Credential::save_host_keys), turn))
                    .await
            };
            // The file may be on a network filesystem that hangs.
            let _ = tokio::time::timeout(SAVE_TIMEOUT, save).await;
        }
    }

    /// Reads the key file at `path`, and again every second until the last clone is dropped. While the file is missing
    /// or damaged, the previous keys stay.
    pub fn watch(path: &Path) -> Result<Self, KeyError> {
        let io = |source| KeyError::Io { path: path.to_owned(), source };
        let key = Self::load(path)?;
        let (shared, path) = (Arc::downgrade(&key.0), std::path::absolute(path).map_err(io)?);
        // A thread, because the file may be on a network filesystem that hangs.
        let follow = move || {
            loop {
                std::thread::sleep(READ_INTERVAL);
                let Some(shared) = shared.upgrade() else { return };
                Self(shared).reload(&path);
            }
        };
        std::thread::Builder::new().name("key-file".into()).spawn(follow).map_err(io)?;
        Ok(key)
    }

    fn reload(&self, path: &Path) {
        let reloaded = match &self.0.credential {
            Some(credential) => credential.reload(path),
            None => file::read(path).map(|held| self.replace(held)).map_err(|error| match error {
                KeyError::Credential { .. } => credential::replaced(path),
                error => error,
            }),
        };
        let problem = reloaded.err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *lock(&self.0.problem), problem.clone());
        if let Some(problem) = problem.filter(|problem| before.as_ref() != Some(problem)) {
            tracing::warn!(problem, "cannot read the key file again; keeping the previous keys");
        }
    }

    pub(crate) fn replace(&self, held: Vec<Secret>) {
        let changed = self.0.ring.send_if_modified(|ring| {
            if ring.held == held {
                return false;
            }
            let known = ring.held.iter().chain(&ring.retired);
            ring.retired = known.filter(|secret| !held.contains(secret)).take(MAX_KEYS).copied().collect();
            ring.held = held;
            true
        });
        if changed {
            tracing::info!(keys = ?self.fingerprints(), "the key file has changed; the first key is the current one");
        }
    }

    /// Writes the keys to a new file at `path`, readable by its owner only, and durable on return.
    pub fn save(&self, path: &Path) -> Result<(), KeyError> {
        file::create(path, &self.file_text())
    }

    /// What [`Self::save`] writes. It contains the secret.
    pub fn file_text(&self) -> String {
        self.0.credential.as_ref().map_or_else(|| file::text_of(&self.held()), Credential::text)
    }

    /// [`Self::derive`] from each key that is held, the current one first.
    pub fn derive_each(&self, context: &str) -> Vec<[u8; 32]> {
        self.held().iter().map(|secret| blake3::derive_key(context, secret)).collect()
    }

    /// Derives a subkey from the current key. `context` is a constant string that names one purpose and is used for no
    /// other.
    pub fn derive(&self, context: &str) -> [u8; 32] {
        blake3::derive_key(context, &self.current())
    }

    /// Derives a subkey from the current key, then from the other keys and from those that were retired since the
    /// process started. It is for signatures that outlive a connection, and must not be used to admit a peer.
    pub fn derive_with_retired(&self, context: &str) -> Vec<[u8; 32]> {
        let ring = self.0.ring.borrow();
        ring.held.iter().chain(&ring.retired).map(|secret| blake3::derive_key(context, secret)).collect()
    }

    /// The keys that are held, and the incoming connections that were made with each.
    pub fn status(&self) -> KeyStatus {
        let (held, problem) = (self.held(), lock(&self.0.problem).clone());
        let open = lock(&self.0.connections);
        let key_use = |fingerprint: String| {
            let peers = open.iter().filter(|((key, _), _)| *key == fingerprint);
            let connections = peers.clone().map(|(_, count)| count).sum();
            let peers = peers.take(PEERS_PER_KEY).map(|((_, name), _)| name.clone()).collect();
            KeyUse { fingerprint, connections, peers }
        };
        KeyStatus { keys: held.iter().map(fingerprint).map(key_use).collect(), problem }
    }

    fn held(&self) -> Vec<Secret> {
        self.0.ring.borrow().held.clone()
    }

    fn current(&self) -> Secret {
        self.0.ring.borrow().held[0]
    }

    /// Each key that is held now, the current one first. They do not follow the file, so that one exchange uses one key
    /// from start to end.
    pub(crate) fn each(&self) -> Vec<Self> {
        self.held().into_iter().map(Self::from_bytes).collect()
    }

    /// Waits until `key`, which is from [`Self::each`], is not the current key.
    pub(crate) async fn superseded(&self, key: &Self) {
        let secret = key.current();
        // The sender lives as long as `self`.
        let _ = self.0.ring.subscribe().wait_for(|ring| ring.held[0] != secret).await;
    }

    /// Waits until the held keys are no longer those of the time of this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let (mut ring, _sender) = (self.0.ring.subscribe(), self.clone());
        async move { drop((ring.changed().await, _sender)) }
    }

    /// Counts an incoming connection of `peer` that was made with `key`, and waits until that key is retired. Dropping
    /// the future ends the count.
    pub(crate) fn retired(&self, key: &Self, peer: &str) -> impl Future<Output = ()> + use<> {
        let secret = key.current();
        let counted = CountedConnection::new(self.0.clone(), (fingerprint(&secret), peer.to_owned()));
        async move {
            // The sender lives as long as `counted`.
            let _ = counted.shared.ring.subscribe().wait_for(|ring| !ring.held.contains(&secret)).await;
            drop(counted);
        }
    }
}

/// An entry in [`Shared::connections`], until it is dropped.
struct CountedConnection {
    shared: Arc<Shared>,
    id: (String, String),
}

impl CountedConnection {
    fn new(shared: Arc<Shared>, id: (String, String)) -> Self {
        *lock(&shared.connections).entry(id.clone()).or_default() += 1;
        Self { shared, id }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut open = lock(&self.shared.connections);
        if let Some(count) = open.remove(&self.id).filter(|count| *count > 1) {
            open.insert(self.id.clone(), count - 1);
        }
    }
}

impl PartialEq for ClusterKey {
    fn eq(&self, other: &Self) -> bool {
        self.held() == other.held()
    }
}

impl Eq for ClusterKey {}

impl std::fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterKey(hidden)")
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn random_secret() -> Result<Secret, KeyError> {
    let mut secret = [0; KEY_BYTES];
    getrandom::fill(&mut secret).map_err(|e| KeyError::Random { reason: e.to_string() })?;
    Ok(secret)
}

fn fingerprint(secret: &Secret) -> String {
    to_hex(&blake3::derive_key(FINGERPRINT_CONTEXT, secret)[..6])
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
