//! Obtains space for a write before it is acknowledged.
//!
//! The client buffers a write only if it has a grant of the [drives' space](drives) and one of its file's
//! [quotas](quotas). No limit refuses that data later. Any other write goes through, so that the call itself gets the
//! error.

mod drives;
mod quotas;

use std::time::Duration;

use forebay_types::{ByteRange, limits};

pub(crate) use self::drives::DriveGrant;
pub(crate) use self::quotas::{KnownOwners, QuotaGrants};
use crate::ClientError;
use crate::file::File;
use crate::write_back::WriteBack;

/// How long the client goes without asking again after a grant was refused.
const REFUSED_FOR: Duration = Duration::from_millis(250);

/// How a write may proceed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// It may be buffered.
    Granted,
    /// It must be committed before it returns.
    Through,
    /// The same, and into a stripe: small writes must not fill the metadata store in place of the full drives.
    ThroughToDrives,
}

impl WriteBack {
    /// Draws on the grants for a write, and requests more if they are used up. The caller holds no flush lock.
    pub(crate) async fn admit(&self, file: &File, range: ByteRange) -> Result<Admission, ClientError> {
        if range.is_empty() {
            return Ok(Admission::Granted);
        }
        // A client without leases writes through anyway.
        let has_quota = self.shards.cluster.options().leases
            && (self.draw_quota(file, range.len) || self.take_quota(file, range).await?);
        let needs_no_drive = range.end() <= limits::INLINE_MAX as u64 && !self.stripes.is_encrypted();
        let has_space = if needs_no_drive {
            has_quota && (self.files.space_grant.draw(range.len) || self.request_space(range.len).await?.is_ok())
        } else {
            self.files.space_grant.draw(range.len) || self.take_space(Some(file.ino), range).await?
        };
        Ok(match (has_quota, has_space) {
            (true, true) => Admission::Granted,
            (_, false) if !needs_no_drive => Admission::ThroughToDrives,
            _ => Admission::Through,
        })
    }
}
