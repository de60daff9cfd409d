//! Abandons stripes that a session has allocated, and perhaps written, but will not commit.

use forebay_types::{Errno, StripeId, limits};
use forebay_wire::meta::{MetaReply, Mutation};

use crate::data::stripes;
use crate::error::Fault;
use crate::tx::Tx;

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, given_up: &[StripeId], settled: bool) -> Result<MetaReply, Fault> {
    if given_up.len() > limits::STRIPES_PER_ALLOCATION as usize {
        return Err(Errno::Invalid.into());
    }
    let grace = if settled { 0 } else { stripes::ERASE_GRACE_SECS };
    stripes::give_up(tx, m.id.session, given_up.iter().copied(), grace)?;
    Ok(MetaReply::Done)
}
