//! The URL of an upload, and the keys of its repository.

use std::fmt;

use forebay_types::{FsId, Uuid};

use super::Malformed;
use crate::name::EVICTED_PREFIX;

/// The directory of a repository's manifests.
pub const MANIFESTS: &str = "uploads";
/// The directory of the markers of unfinished uploads.
pub const MARKERS: &str = "pending";
/// The directory of the claims of downloaded filesystems.
pub const CLAIMS: &str = "downloads";
/// The directory of packs and segments.
pub const OBJECTS: &str = "objects";

/// Where an upload is. It is displayed as the URL of its manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Locator {
    /// The URL of the tier, without a final slash.
    pub root: String,
    /// The repository's name: `<cluster>-<filesystem>`.
    pub repository: String,
    /// The snapshot's number.
    pub number: u32,
}

impl Locator {
    /// Returns the locator of a snapshot's upload to the tier at `root`.
    pub fn new(root: &str, cluster: Uuid, fs: FsId, snapshot: FsId) -> Self {
        let (root, repository) = (root.trim_end_matches('/').to_owned(), format!("{cluster}-{}", fs.0));
        Self { root, repository, number: snapshot.snapshot_number() }
    }

    /// Parses the URL of a manifest.
    ///
    /// # Errors
    /// [`Malformed`] if it has another form.
    pub fn parse(text: &str) -> Result<Self, Malformed> {
        let parsed = || {
            let (root, rest) = text.trim().rsplit_once(format!("/{EVICTED_PREFIX}/snapshots/").as_str())?;
            let (repository, rest) = rest.split_once('/')?;
            let (cluster, fs) = repository.split_once('-')?;
            let number = number_of(rest.strip_prefix(MANIFESTS)?.strip_prefix('/')?)?;
            let is_valid = root.contains("://") && cluster.parse::<Uuid>().is_ok() && fs.parse::<u32>().is_ok();
            is_valid.then(|| Self { root: root.to_owned(), repository: repository.to_owned(), number })
        };
        parsed().ok_or_else(|| {
            Malformed(format!(
                "'{text}' is not a locator: give the URL that 'forebay fs snapshot upload' printed, which ends in \
                 /{EVICTED_PREFIX}/snapshots/CLUSTER-FS/{MANIFESTS}/NUMBER.1"
            ))
        })
    }

    /// Returns the locator of another upload in the same repository.
    #[must_use]
    pub fn with_number(&self, number: u32) -> Self {
        Self { number, ..self.clone() }
    }

    /// Turns a key below the repository into one below the tier's root.
    pub fn key(&self, below: &str) -> String {
        format!("{EVICTED_PREFIX}/snapshots/{}/{below}", self.repository)
    }

    /// The manifest's key below the tier's root.
    pub fn manifest_key(&self) -> String {
        self.key(&format!("{MANIFESTS}/{}.1", self.number))
    }

    /// The marker's key below the tier's root.
    pub fn marker_key(&self) -> String {
        self.key(&format!("{MARKERS}/{}.1", self.number))
    }
}

impl fmt::Display for Locator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.root, self.manifest_key())
    }
}

/// Returns the number in the name of a manifest or marker, or `None` for any other name.
pub fn number_of(name: &str) -> Option<u32> {
    let number: u32 = name.strip_suffix(".1")?.parse().ok()?;
    (format!("{number}.1") == name).then_some(number)
}
