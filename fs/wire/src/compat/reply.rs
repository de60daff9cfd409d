//! Converts a reply, or the errors in it, to the nearest that an older version has.

use forebay_types::Errno;

use super::{V19, V20, V21};
use crate::cluster::ClusterReply;
use crate::tier::{Progress, TaskState, TierError, TierReply};

impl ClusterReply {
    /// The reply as a connection of `version` can carry it. A session on an encrypted filesystem has no such form.
    #[must_use]
    pub fn for_version(self, version: u16) -> Self {
        match self {
            Self::DedupSession { session, timeout_ms, is_encrypted, .. } if version < V20 => match is_encrypted {
                true => Self::EncryptedSession { session, timeout_ms },
                false => Self::Session { session, timeout_ms },
            },
            Self::Map(Some(mut map)) if version < V21 => {
                map.hide_classes();
                Self::Map(Some(map))
            }
            Self::Status(mut status) if version < V21 => {
                status.map.hide_classes();
                Self::Status(status)
            }
            reply => reply,
        }
    }
}

impl TierReply {
    /// The reply as a connection of `version` can carry it.
    #[must_use]
    pub fn for_version(self, version: u16) -> Self {
        match self {
            reply if version >= V19 => reply,
            Self::Error(error) => Self::Error(error.for_v18()),
            Self::Progress(progress) => {
                let state = match progress.state {
                    TaskState::Retrying(error) => TaskState::Retrying(error.for_v18()),
                    TaskState::Failed(error) => TaskState::Failed(error.for_v18()),
                    state @ (TaskState::Running | TaskState::Done | TaskState::Cancelled) => state,
                };
                Self::Progress(Progress { state, ..progress })
            }
            reply => reply,
        }
    }
}

impl TierError {
    /// Keeps the object, the cause, and whether a retry can help.
    fn for_v18(self) -> Self {
        match self {
            Self::NoOutput { path } => Self::Filesystem { path, errno: Errno::NoEntry },
            Self::NotCopyable { .. } => Self::Invalid { reason: self.to_string() },
            Self::Archived { url } => Self::Forbidden { url, reason: "it is archived: restore it first".into() },
            Self::Rejected { url, reason } => Self::Forbidden { url, reason },
            Self::Missing { .. }
            | Self::Forbidden { .. }
            | Self::Changed { .. }
            | Self::Exists { .. }
            | Self::Unavailable { .. }
            | Self::Verify { .. }
            | Self::BadName { .. }
            | Self::Filesystem { .. }
            | Self::Held { .. }
            | Self::NoTier { .. }
            | Self::NoTask
            | Self::TooManyTasks { .. }
            | Self::Invalid { .. } => self,
        }
    }
}
