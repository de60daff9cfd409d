//! The tasks that deliver a running job's files, and the generations of checkpoints.

use forebay_types::{FsId, TierId};
use serde::{Deserialize, Serialize};

use super::{Delivery, Staging};

/// A task that only the stager starts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum JobTask {
    /// A delivery that later ones will replace, so it records what it has written even if it fails.
    Copy(Delivery),
    /// Publish a directory as the next generation below the prefix, unless the newest has the same files.
    Save {
        /// The directory and the place.
        delivery: Delivery,
        /// The number of whole generations that stay.
        keep: u32,
    },
    /// Compare a staged generation with the hashes of its manifest. A difference marks it as damaged, and is
    /// [`TierError::Changed`](super::TierError::Changed).
    Verify(Staging),
}

impl JobTask {
    /// The filesystem and the tier that it uses.
    pub fn place(&self) -> (FsId, TierId) {
        match self {
            Self::Copy(delivery) | Self::Save { delivery, .. } => (delivery.fs, delivery.tier),
            Self::Verify(staging) => (staging.fs, staging.tier),
        }
    }
}

/// A published generation of a checkpoint.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Generation {
    /// Its number, from 1.
    pub number: u64,
    /// [`Delivery::id`].
    pub id: String,
    /// The job that has taken it, as in `hpc1/1234 attempt 0`.
    pub taken_by: String,
    /// When it was published, in seconds since 1970.
    pub time_s: i64,
    /// Its number of files.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// Why no job resumes from it.
    pub damage: Option<String>,
}

impl Generation {
    /// The end of a [`Self::damage`] that an earlier restore has recorded. The file may have been repaired since.
    pub const DIFFERS: &str = "differs from its hash";

    /// The prefix of a generation below that of its checkpoint.
    pub fn prefix(checkpoint: &str, number: u64) -> String {
        format!("{}/gen-{number:06}/", checkpoint.trim_end_matches('/')).trim_start_matches('/').to_owned()
    }
}
