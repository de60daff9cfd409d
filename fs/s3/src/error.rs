//! Why a request fails, and the S3 error that its client gets.

use forebay_client::ClientError;
use forebay_types::Errno;
use forebay_wire::cluster::ClusterError;
use hyper::StatusCode;
use s3s::{S3Error, S3ErrorCode};

/// A failure of the filesystem, or a refusal in S3's terms.
#[derive(Debug)]
pub enum Error {
    Filesystem(ClientError),
    S3(S3Error),
}

pub type Result<T> = std::result::Result<T, Error>;

/// Returns an [`Error`] with a code of `S3ErrorCode` and a formatted message.
macro_rules! refusal {
    ($code:ident, $($message:tt)+) => {
        $crate::error::Error::S3(s3s::S3Error::with_message(s3s::S3ErrorCode::$code, format!($($message)+)))
    };
}
pub(crate) use refusal;

/// An error with a code that `s3s` does not know.
pub fn custom(code: &'static str, status: StatusCode, message: impl Into<String>) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.into());
    error.set_status_code(status);
    error
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        Self::Filesystem(error)
    }
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Self {
        Self::Filesystem(errno.into())
    }
}

impl From<S3Error> for Error {
    fn from(error: S3Error) -> Self {
        Self::S3(error)
    }
}

impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        let error = match error {
            Error::Filesystem(error) => error,
            Error::S3(error) => return error,
        };
        let with = |code, message: &str| Self::with_message(code, message.to_owned());
        match (error.errno(), &error) {
            (_, ClientError::Cluster(ClusterError::Denied(denial))) => with(S3ErrorCode::AccessDenied, &denial.reason),
            (Errno::Access | Errno::NotPermitted, _) => with(
                S3ErrorCode::AccessDenied,
                "the mode or the ACL of the file, or of a directory above it, refuses this key's user: ask its owner",
            ),
            (Errno::ReadOnly, _) => with(S3ErrorCode::AccessDenied, "the filesystem is read-only on this gateway"),
            (Errno::Quota, _) => custom(
                "QuotaExceeded",
                StatusCode::FORBIDDEN,
                "a quota of this user, group or directory is used up: delete objects, abort unfinished uploads, or ask for a larger one",
            ),
            (Errno::NoSpace, _) => custom(
                "InsufficientStorage",
                StatusCode::INSUFFICIENT_STORAGE,
                "the filesystem is full: delete objects",
            ),
            (Errno::NotDirectory | Errno::IsDirectory, _) => custom(
                "ObjectNameConflict",
                StatusCode::CONFLICT,
                "objects are files, so a name cannot be both an object and a prefix before '/': choose another key",
            ),
            (Errno::NoEntry | Errno::Exists | Errno::CrossDevice, _) => {
                with(S3ErrorCode::OperationAborted, "another client is changing this key's directory: try again")
            }
            (Errno::TooBig, _) => with(S3ErrorCode::EntityTooLarge, "the object is larger than a file can be"),
            (errno, _) => {
                tracing::warn!(%error, "a request has failed");
                let is_passing = matches!(errno, Errno::TimedOut | Errno::Stale | Errno::Again);
                let code = if is_passing { S3ErrorCode::ServiceUnavailable } else { S3ErrorCode::InternalError };
                with(code, &error.to_string())
            }
        }
    }
}

impl Error {
    /// Whether it is this POSIX error.
    pub fn is(&self, errno: Errno) -> bool {
        matches!(self, Self::Filesystem(ClientError::Posix(its)) if *its == errno)
    }
}

/// Turns the given POSIX errors into `None`.
pub fn unless<T>(result: std::result::Result<T, impl Into<Error>>, expected: &[Errno]) -> Result<Option<T>> {
    match result.map_err(Into::into) {
        Ok(value) => Ok(Some(value)),
        Err(error) if expected.iter().any(|errno| error.is(*errno)) => Ok(None),
        Err(error) => Err(error),
    }
}
