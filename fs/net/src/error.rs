//! RPC errors, which also say whether the request may have been executed.

use std::sync::Arc;

use forebay_wire::compat::OLDEST_VERSION;
use forebay_wire::frame::FrameError;

/// Why a call got no reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NetError {
    /// The request never left this process, so it was not executed and is safe to retry.
    #[error("request to {peer} was not sent: {reason}")]
    NotSent {
        /// Address of the peer.
        peer: String,
        /// The cause.
        reason: String,
    },
    /// The request was sent but got no reply, so it may or may not have been executed.
    #[error("{peer} did not answer, so the request may or may not have run: {reason}")]
    Unknown {
        /// Address of the peer.
        peer: String,
        /// The cause.
        reason: String,
    },
    /// The peer and this program have no protocol version in common. Nothing was executed.
    #[error("{peer} speaks protocol version {theirs}, this program {ours}: {}", version_remedy(*theirs))]
    Version {
        /// Address of the peer.
        peer: String,
        /// The peer's version.
        theirs: u16,
        /// This program's version.
        ours: u16,
    },
    /// The request is newer than the peer's protocol version, and was not sent.
    #[error(
        "this request is unsupported by host {peer}, which speaks protocol version {theirs} and not {needs}: upgrade \
         that host"
    )]
    Unsupported {
        /// Address of the peer.
        peer: String,
        /// The connection's version.
        theirs: u16,
        /// The oldest version that has the request.
        needs: u16,
    },
    /// One side did not accept the key of the other. Nothing was executed.
    #[error("{peer} {failure}")]
    Auth {
        /// Address of the peer.
        peer: String,
        /// Which side rejected the other.
        failure: AuthFailure,
    },
    /// The request exceeds a limit, or the peer is not a Forebay host. Nothing was executed.
    #[error("{peer}: {error}")]
    Frame {
        /// Address of the peer.
        peer: String,
        /// What is wrong.
        #[source]
        error: Arc<FrameError>,
    },
}

/// What to do about a peer whose protocol version this program does not speak.
pub(crate) fn version_remedy(theirs: u16) -> &'static str {
    match theirs < OLDEST_VERSION {
        true => {
            "upgrade the older one; it is more than one release behind, so if it is a host, stop all hosts, upgrade \
             and start them, and run 'forebay cluster upgrade finish'"
        }
        false => "upgrade the older one",
    }
}

/// Which side of a handshake rejected the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthFailure {
    /// The peer has another cluster key.
    #[error("refused our cluster key: is the key file the cluster's?")]
    Refused,
    /// The host does not know the credential.
    #[error("does not know this credential: an administrator creates one with 'forebay credential create'")]
    UnknownCredential,
    /// The credential has been revoked.
    #[error("says that this credential has been revoked: ask an administrator for a new one")]
    Revoked,
    /// The host has none of the keys that the credential's file lists.
    #[error(
        "has no key that the credential's file lists: if it is a host of the right cluster, the cluster key has been \
         rotated; add the 'host' line from 'forebay cluster key status' to the file"
    )]
    UnknownHost,
}

impl NetError {
    /// Whether the request may have been executed.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }

    /// Whether a retry may succeed without any intervention.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::NotSent { .. })
    }
}
