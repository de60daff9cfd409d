//! Changing attributes (SETATTR).

use forebay_client::ClientError;
use forebay_fuse::abi::Caller;
use forebay_types::{Attr, Cred, Errno, InodeId};
use forebay_wire::meta::SetAttr;

use crate::fuse::{Ops, Outcome};

/// Set-user-id and set-group-id bits.
pub(super) const PRIVILEGE_BITS: u16 = 0o6000;

impl Ops {
    /// Changes attributes. `descriptor` means that the request comes from `ftruncate`, whose permissions were checked
    /// at open.
    pub(super) async fn set(&self, caller: Caller, ino: InodeId, set: SetAttr, descriptor: bool) -> Outcome<Attr> {
        if descriptor && set.size.is_some() {
            return self.fs.set(&Cred::ROOT, ino, set).await;
        }
        let set = self.keep_closed(ino, set).await?;
        let refused = match self.fs.set(&self.cred(caller), ino, set.clone()).await {
            Err(error @ ClientError::Posix(Errno::NotPermitted)) => error,
            done => return done,
        };
        // Writing to another user's executable clears its set-id bits, although the writer may not change its mode. The
        // kernel itself requests exactly that mode change.
        match set.mode {
            Some(mode) if set == (SetAttr { mode: set.mode, ..SetAttr::default() }) => {
                let attr = self.fs.getattr(ino).await?;
                if only_clears_setid(attr.mode, mode) { self.fs.set(&Cred::ROOT, ino, set).await } else { Err(refused) }
            }
            _ => Err(refused),
        }
    }
}

/// Whether a mode change clears set-id bits and does nothing else.
fn only_clears_setid(old: u16, new: u16) -> bool {
    old != new && old & !PRIVILEGE_BITS == new & !PRIVILEGE_BITS && new & PRIVILEGE_BITS & !old == 0
}

#[cfg(test)]
#[path = "attributes_tests.rs"]
mod tests;
