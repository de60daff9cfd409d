//! Allocates stripe ids for a session.

use forebay_types::{FsId, Geometry, LifetimeClass, PgId};
use forebay_wire::meta::{MetaReply, Mutation};

use crate::data::stripes;
use crate::error::Fault;
use crate::tx::Tx;

pub(super) fn apply(
    tx: &mut Tx<'_>,
    m: &Mutation,
    (class, tag): (LifetimeClass, FsId),
    placements: &[(PgId, Geometry)],
) -> Result<MetaReply, Fault> {
    let stripes = stripes::allocate(tx, m.id.session, (class, tag), placements)?;
    Ok(MetaReply::Stripes { stripes, geometries: placements.iter().map(|(_, geometry)| *geometry).collect() })
}
