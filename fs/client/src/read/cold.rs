//! Reads cold data through a mover, without recalling it.

use bytes::Bytes;
use forebay_types::{InodeId, ObjectRef, limits};
use forebay_wire::tier::{TierReply, TierRequest};

use super::ahead::Source;
use super::fetcher::Fetcher;
use crate::ClientError;
use crate::cluster::RetryBudget;

impl Fetcher {
    /// Reads `len` bytes of an object without recalling them, as consecutive pieces. Their `place`, the file and the
    /// offset in it, leads the mover to the object's hashes. A credential must give it.
    pub async fn fetch_cold(
        &self,
        (object, place): (&ObjectRef, Option<(InodeId, u64)>),
        len: u64,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ClientError> {
        match self.blocks.find(&Source::of_object(object), object.offset..object.offset + len).await {
            Some(pieces) => Ok(pieces),
            None => self.fetch_from_tier((object, place), len, attempts).await,
        }
    }

    /// [`Self::fetch_cold`] without a look at the data that was read ahead.
    pub async fn fetch_from_tier(
        &self,
        (object, place): (&ObjectRef, Option<(InodeId, u64)>),
        len: u64,
        attempts: &mut RetryBudget,
    ) -> Result<Vec<Bytes>, ClientError> {
        let (mut pieces, mut done) = (Vec::new(), 0);
        while done < len {
            let wanted = (len - done).min(limits::COLD_READ_BYTES.into());
            let object = ObjectRef { offset: object.offset + done, ..object.clone() };
            let request = match place {
                Some((ino, offset)) => TierRequest::ReadColdOf {
                    fs: self.shards.fs,
                    ino,
                    offset: offset + done,
                    object,
                    len: wanted as u32,
                },
                None => TierRequest::ReadCold { object, len: wanted as u32 },
            };
            // A new id for each attempt spreads the reads over the hosts, and avoids one that cannot reach the store.
            match self.shards.cluster.ask_mover(crate::admin::task::random_id()?, &request).await? {
                TierReply::Data(data) if data.len() as u64 == wanted => {
                    pieces.push(data);
                    done += wanted;
                }
                TierReply::Error(error) if error.is_transient() => attempts.pause(&error).await?,
                TierReply::Error(error) => return Err(error.into()),
                _ => return Err(ClientError::UnexpectedReply { what: "a read of cold data" }),
            }
        }
        Ok(pieces)
    }
}
