//! Scrub reports. A host's scrub verifies the chunks on its drives, and the replicas and cold data of the shards that it
//! leads.

use serde::{Deserialize, Serialize};

/// Most reasons for skipped work in one report.
pub const REASONS_MAX: usize = 16;

/// The result of one scrub of a host's drives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ScrubReport {
    /// When it began, in seconds since 1970.
    pub begun_s: i64,
    /// How long it took, or has taken so far, in milliseconds.
    pub took_ms: u64,
    /// Live chunks that were checked.
    pub chunks: u64,
    /// Bytes of chunks that were read.
    pub bytes: u64,
    /// Chunks that are corrupt or unreadable.
    pub damaged: u64,
    /// Chunks that are missing.
    pub absent: u64,
    /// What was skipped and why, in at most [`REASONS_MAX`] entries. If there are any, the counts above are incomplete.
    pub left_out: Vec<String>,
}

/// A host's scrub status.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ScrubStatus {
    /// Number of scrubs that have finished since the host started.
    pub ended: u64,
    /// The last finished scrub.
    pub last: Option<ScrubReport>,
    /// The running scrub.
    pub current: Option<ScrubReport>,
}

/// Most examples of one kind of damage.
pub const EXAMPLES_MAX: usize = 200;

/// What a scrub found outside the drives. It is both sent and stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ScrubFindings {
    /// Shards whose replicas were compared.
    pub shards: u64,
    /// Cold extents that were checked.
    pub cold_extents: u64,
    /// Uploads that were checked.
    pub uploads: u64,
    /// One entry for each kind of damage that was found.
    pub damage: Vec<Damage>,
}

/// The damage of one kind.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Damage {
    pub kind: DamageKind,
    /// The number of replicas or files.
    pub count: u64,
    /// The first [`EXAMPLES_MAX`] of them, each with the cause.
    pub examples: Vec<String>,
}

/// What is damaged.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DamageKind {
    /// A metadata replica differed from the majority, and has been replaced.
    ReplicaReplaced,
    /// Metadata replicas differ, and still do.
    ReplicasDiffer,
    /// A file's evicted data is missing or altered.
    EvictedFile,
    /// A file's source object has been changed or deleted before it was recalled.
    ImportedFile,
    /// A file of an upload cannot be restored.
    UploadedFile,
}

impl DamageKind {
    /// The code of its alert, which `--json` also uses.
    pub const fn code(self) -> &'static str {
        match self {
            Self::ReplicaReplaced => "replica-replaced",
            Self::ReplicasDiffer => "replicas-differ",
            Self::EvictedFile => "cold-data-lost",
            Self::ImportedFile => "import-source-lost",
            Self::UploadedFile => "upload-damaged",
        }
    }

    /// What to do about it.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::ReplicaReplaced => {
                "run 'forebay fsck' on each filesystem, check that host's memory and metadata disk, and scrub again"
            }
            Self::ReplicasDiffer => "bring back all hosts of the shard, and run 'forebay scrub' again",
            Self::EvictedFile | Self::ImportedFile => {
                "check the tier with 'forebay fs tier check'; if it is sound, put the objects back, or remove the files and \
                 their snapshots; then run 'forebay scrub' again"
            }
            Self::UploadedFile => "upload the snapshot again, or delete the upload; then run 'forebay scrub' again",
        }
    }
}

impl ScrubFindings {
    /// Counts a damaged replica or file.
    pub fn add(&mut self, kind: DamageKind, example: String) {
        let at = self.damage.iter().position(|damage| damage.kind == kind).unwrap_or_else(|| {
            self.damage.push(Damage { kind, count: 0, examples: Vec::new() });
            self.damage.len() - 1
        });
        let damage = &mut self.damage[at];
        damage.count += 1;
        if damage.examples.len() < EXAMPLES_MAX {
            damage.examples.push(example);
        }
    }
}
