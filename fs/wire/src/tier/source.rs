//! What an import takes from a source, and what an import or export has left out.

use std::fmt;

use forebay_types::{FsId, InodeId, TierId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TierUser;

/// An import that may follow symlinks out of its source. The other fields are those of [`super::TaskSpec::Import`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Staging {
    pub fs: FsId,
    /// The directory.
    pub into: InodeId,
    pub tier: TierId,
    /// Key prefix below the tier's root, or the key of one object.
    pub prefix: String,
    /// Owner of what is created.
    pub uid: u32,
    /// Group of what is created.
    pub gid: u32,
    /// Permission bits of files whose own are unknown, and the limit for the others.
    pub mode: u16,
    /// Whether the created files are immutable.
    pub sealed: bool,
    /// The user to read the source as, or `None` for the operator.
    pub as_user: Option<TierUser>,
    /// Import only names that match one of these globs; empty matches all.
    pub include: Vec<String>,
    /// Skip names that match one of these globs.
    pub exclude: Vec<String>,
    /// Where symlinks may be followed to; `None` for nowhere outside the source.
    pub links: Option<LinkScope>,
}

/// The site's access rules for one user, which limit where a source's symlinks are followed to. Each URL is that of a
/// directory and ends in `/`. The default allows the whole tier.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct LinkScope {
    /// The directories that have rules.
    pub protected: Vec<String>,
    /// The directories that the rules let the user read.
    pub granted: Vec<String>,
}

impl LinkScope {
    /// Whether the rules allow `url` and everything below it.
    pub fn allows(&self, url: &str) -> bool {
        let directory = format!("{}/", url.trim_suffix('/'));
        let is_granted = |place: &str| self.granted.iter().any(|grant| place.starts_with(grant.as_str()));
        self.protected.iter().all(|root| match directory.starts_with(root.as_str()) {
            true => is_granted(&directory),
            // A URL above a protected directory reaches all of it.
            false => !root.starts_with(&directory) || is_granted(root),
        })
    }
}

/// Why something was not copied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeftOutReason {
    /// A symlink was kept, but its target is outside the source and cannot or may not be read.
    LinkTarget,
    /// It is a pipe, socket or device.
    Special,
    /// The patterns do not select it.
    Excluded,
    /// It is the manifest or marker of an export.
    Manifest,
    /// A file that only an earlier delivery had. It is staged all the same.
    Earlier,
}

/// The entries that were left out for one reason.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct LeftOut {
    /// The reason.
    pub reason: LeftOutReason,
    /// How many there are. A directory that was not entered counts once.
    pub count: u64,
    /// The first [`Self::NAMES_MAX`] of their paths, in sorted order.
    pub names: Vec<String>,
}

impl LeftOut {
    /// Maximum number of names for each reason.
    pub const NAMES_MAX: usize = 10;

    /// Counts `path` in a list that is sorted by reason. The result does not depend on the order of the calls.
    pub fn note(all: &mut Vec<Self>, reason: LeftOutReason, path: &str) {
        let at = all.binary_search_by_key(&reason, |known| known.reason).unwrap_or_else(|at| {
            all.insert(at, Self { reason, count: 0, names: Vec::new() });
            at
        });
        let Self { count, names, .. } = &mut all[at];
        *count += 1;
        let place = names.partition_point(|name| name.as_str() < path);
        if place < Self::NAMES_MAX {
            names.insert(place, path.to_owned());
            names.truncate(Self::NAMES_MAX);
        }
    }

    /// Returns how many entries of a list have this reason.
    pub fn count_of(all: &[Self], reason: LeftOutReason) -> u64 {
        all.iter().filter(|known| known.reason == reason).map(|known| known.count).sum()
    }
}

impl fmt::Display for LeftOut {
    /// Prints one line. The names are quoted, with their control characters escaped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self.reason {
            LeftOutReason::LinkTarget => "targets of symlinks that lead out of the source",
            LeftOutReason::Special => "pipes, sockets or devices",
            LeftOutReason::Excluded => "not selected by the patterns",
            LeftOutReason::Earlier => "left by an earlier delivery, and not in the last",
            LeftOutReason::Manifest => "Forebay's manifests and markers",
        };
        let names: Vec<String> = self.names.iter().map(|name| format!("{name:?}")).collect();
        let more = if self.count > self.names.len() as u64 { ", ..." } else { "" };
        write!(f, "left out {} ({why}): {}{more}", self.count, names.join(", "))
    }
}
