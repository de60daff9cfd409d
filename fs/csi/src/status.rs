//! The errors of gRPC.

use forebay_client::ClientError;
use forebay_types::Errno;
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TierError;

/// The codes that the plugin uses, with their numbers in gRPC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    InvalidArgument = 3,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    /// Another call is working on the volume. Kubernetes repeats the call.
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
}

/// Kubernetes shows the message in an event of the claim or the pod.
#[derive(Clone, Debug)]
pub struct Status {
    pub code: Code,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, Status>;

macro_rules! status {
    ($code:ident, $($message:tt)+) => {
        $crate::status::Status { code: $crate::status::Code::$code, message: format!($($message)+) }
    };
}
pub(crate) use status;

impl From<ClientError> for Status {
    fn from(error: ClientError) -> Self {
        let code = match (&error, error.errno()) {
            (ClientError::Cluster(ClusterError::NotFound { .. }) | ClientError::Tier(TierError::Missing { .. }), _) => {
                Code::NotFound
            }
            (ClientError::Cluster(ClusterError::Invalid { .. }), _) => Code::FailedPrecondition,
            (_, Errno::NoEntry | Errno::NotDirectory) => Code::NotFound,
            (_, Errno::Quota | Errno::NoSpace) => Code::ResourceExhausted,
            (_, Errno::Access | Errno::NotPermitted | Errno::ReadOnly) => Code::PermissionDenied,
            (_, Errno::TimedOut | Errno::Stale) => Code::Unavailable,
            _ => Code::Internal,
        };
        Self { code, message: error.to_string() }
    }
}

impl Status {
    /// Names the object in front of the message.
    pub fn about(self, object: impl std::fmt::Display) -> Self {
        Self { message: format!("{object}: {}", self.message), ..self }
    }
}

/// Turns a missing name into `None`.
pub fn found<T>(result: std::result::Result<T, ClientError>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(
            ClientError::Posix(Errno::NoEntry | Errno::NoData) | ClientError::Cluster(ClusterError::NotFound { .. }),
        ) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
