//! Ends a session: drops its stored replies, pins and uncommitted stripes, and rejects its later requests.

use forebay_types::{Errno, SessionId};
use forebay_wire::meta::{MetaReply, Mutation};

use crate::data::{pins, stripes};
use crate::entry::Effect;
use crate::error::Fault;
use crate::session;
use crate::tx::Tx;

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ended: SessionId) -> Result<MetaReply, Fault> {
    if m.cred.uid != 0 && m.id.session != ended {
        return Err(Errno::NotPermitted.into());
    }
    let mut record = session::load(tx, ended)?;
    if !record.ended {
        record.ended = true;
        tx.put(tx.keys.session(ended), &record);
        tx.delete_all(&tx.keys.of_session(b'P', ended))?;
        stripes::abandon(tx, ended)?;
        pins::abandon(tx, ended)?;
    }
    tx.effects.push(Effect::SessionEnded { session: ended });
    Ok(MetaReply::Done)
}
