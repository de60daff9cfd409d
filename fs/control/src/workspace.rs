//! The requests of `forebay workspace` to the stager, and their replies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request about workspaces.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum WorkspaceRequest {
    /// The workspaces that the caller owns or that are shared with the caller. Root sees all.
    List,
    /// Change one workspace.
    Change {
        /// The owner's name, if that is not the caller. A group's starts with `@`. Only root may name another user.
        owner: Option<String>,
        /// The workspace's name.
        name: String,
        /// What to do.
        change: WorkspaceChange,
    },
}

/// A change of a workspace.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum WorkspaceChange {
    /// Create it.
    Create {
        /// Its limit, in bytes.
        size_bytes: u64,
        /// Seconds until it expires; `None` for the site's default.
        lifetime_s: Option<u64>,
    },
    /// Let it expire later, or change its size.
    Extend {
        /// Its new limit, in bytes.
        size_bytes: Option<u64>,
        /// Seconds from now until it expires; `None` for the site's default.
        lifetime_s: Option<u64>,
    },
    /// Give, change or end the access of a user or a group.
    Share(Share),
    /// Let it expire now.
    Delete {
        /// Whether its files are removed at once, without the grace period.
        purge: bool,
    },
    /// Bring it back during the grace period.
    Restore {
        /// Seconds until it expires again; `None` for the site's default.
        lifetime_s: Option<u64>,
    },
    /// [`Self::InWith`] without options.
    In {
        /// The source.
        url: String,
        path: String,
    },
    /// Deliver a path in it to a cold tier.
    Out {
        /// The path; empty for all of it.
        path: String,
        /// The destination.
        url: String,
        /// Whether other objects may be replaced.
        overwrite: bool,
    },
    /// Have it delivered when it expires.
    Archive {
        /// The destination; `None` for no archive.
        url: Option<String>,
    },
    /// Copy a source of a cold tier to a directory in it, or update that copy.
    InWith {
        /// The source.
        url: String,
        path: String,
        options: InOptions,
    },
}

/// What `workspace in` copies, replaces and removes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct InOptions {
    /// Globs of the files to include.
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    pub exclude: Vec<String>,
    /// Whether files that were changed or created in the workspace are replaced.
    pub overwrite: bool,
    /// Whether unchanged copies of files that the source no longer has are removed.
    pub delete: bool,
}

/// The access of a user or a group to a workspace.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct Share {
    /// The user's or the group's name.
    pub name: String,
    /// Whether the name is a group's.
    pub is_group: bool,
    /// What they may do.
    pub access: ShareAccess,
}

/// What a share allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShareAccess {
    /// Nothing, which ends the share.
    None,
    /// Reading.
    Read,
    /// Reading and writing.
    Write,
}

/// A workspace, as users see it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct WorkspaceStatus {
    pub name: String,
    /// Its owner's name.
    pub owner: String,
    /// Its path on compute nodes.
    pub path: String,
    /// Its limit, in bytes.
    pub size_bytes: u64,
    /// The bytes that count against the limit.
    pub used_bytes: u64,
    /// Whether it has expired or was deleted, and can only be restored.
    pub expired: bool,
    /// Seconds until it expires, or until the files of an expired one are removed.
    pub remaining_s: u64,
    /// Who else has access.
    pub shares: Vec<Share>,
    /// Where it is delivered when it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// Whether that has happened.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archived: bool,
}
