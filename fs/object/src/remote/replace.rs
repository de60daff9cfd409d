//! Replaces an object with one request, on the condition that it is still the version that was just seen.
//!
//! A stalled gateway can carry out a request long after its sender has turned to another. Without the condition, that
//! request would replace whatever has been written since. A store that cannot check it gets the request without it.

use std::sync::atomic::AtomicBool;
use std::time::Instant;

use object_store::{PutMode as StoreMode, UpdateVersion};

use super::fault::{Cause, Fault};
use super::settings::Kind;
use super::upload::{SmallObject, TEST_LIFE};
use super::{RemoteTier, bare_etag, lock, quoted_etag};

/// Maximum number of write attempts. After that, the write fails with a transient error.
const ATTEMPTS: usize = 6;

/// How a write names the version that it replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Naming {
    Quoted,
    /// Some stores match an ETag only without its quotes.
    Bare,
    Unconditional,
}

/// What a lookup has found at a key.
#[derive(PartialEq, Eq)]
enum Found {
    Nothing,
    Version(UpdateVersion),
    /// The credentials may only write, or the store does not name the version.
    Unknown,
}

impl Found {
    fn mode(&self, naming: Naming) -> StoreMode {
        match (self, naming) {
            (Self::Unknown, _) | (_, Naming::Unconditional) => StoreMode::Overwrite,
            (Self::Nothing, _) => StoreMode::Create,
            (Self::Version(version), Naming::Quoted) => StoreMode::Update(version.clone()),
            (Self::Version(version), Naming::Bare) => {
                let e_tag = version.e_tag.as_deref().map(|etag| bare_etag(etag).to_owned());
                StoreMode::Update(UpdateVersion { e_tag, ..version.clone() })
            }
        }
    }
}

impl RemoteTier {
    /// Writes an object whether or not its key exists, and returns its ETag.
    pub(super) async fn replace(&self, object: &SmallObject<'_>) -> Result<String, Fault> {
        let connection = self.connection();
        let known = lock(&connection.naming).filter(|(_, at)| at.elapsed() < TEST_LIFE).map(|(naming, _)| naming);
        let first = known.unwrap_or(Naming::Quoted);
        let mut naming = first;
        let mut found = if naming == Naming::Unconditional { Found::Unknown } else { self.look_up(object).await? };
        for _ in 0..ATTEMPTS {
            let mode = found.mode(naming);
            let is_conditional = mode != StoreMode::Overwrite;
            match self.send_put(object, &mode, &AtomicBool::new(false)).await {
                Err(fault) if is_conditional && fault.refuses_condition() => naming = Naming::Unconditional,
                Err(fault) if is_conditional && matches!(fault.cause, Cause::Exists | Cause::Missing) => {
                    let before = std::mem::replace(&mut found, self.look_up(object).await?);
                    // The condition held, so the store has not understood it.
                    if found == before {
                        naming = if naming == Naming::Quoted { Naming::Bare } else { Naming::Unconditional };
                    }
                }
                written => {
                    if written.is_ok() && naming != first {
                        *lock(&connection.naming) = Some((naming, Instant::now()));
                    }
                    return written;
                }
            }
        }
        Err(Fault::new(Cause::Busy, "another writer keeps replacing the object"))
    }

    async fn look_up(&self, object: &SmallObject<'_>) -> Result<Found, Fault> {
        let meta = match self.fetch(object.path, None).await {
            Ok(found) => found.meta,
            Err(fault) => {
                return match self.clarify(object.path, fault).await {
                    fault if fault.is_transient() => Err(fault),
                    fault if fault.cause == Cause::Missing => Ok(Found::Nothing),
                    _ => Ok(Found::Unknown),
                };
            }
        };
        let e_tag = meta.e_tag.as_deref().map(quoted_etag).filter(|etag| !etag.is_empty());
        // Google's condition is on the generation.
        let is_named = if self.root.kind == Kind::Gcs { meta.version.is_some() } else { e_tag.is_some() };
        Ok(if is_named { Found::Version(UpdateVersion { e_tag, version: meta.version }) } else { Found::Unknown })
    }
}
