//! Lists a link's source with the rights of its readers, so that the link shows no user more than the source would.

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_tier::name;
use forebay_wire::tier::{LeftOut, LeftOutReason, TierUser};

use super::{Performer, infra, tier_user};
use crate::access::Use;
use crate::core::datasets::{DatasetAnswer, Link, NO_PLACE, Readers, Source};
use crate::core::{Probed, user_problem};
use crate::fs::StagingDirection::In;

/// The bit of a directory whose group its entries get.
const SET_GID: u16 = 0o2000;

/// Returns a link's owner, with the groups of today. The link outlives the group of the process that has made it.
async fn owner_of(source: &Source) -> Result<TierUser, Problem> {
    let uid = source.uid;
    let found = tokio::task::spawn_blocking(move || nix::unistd::User::from_uid(uid.into())).await;
    let Ok(Ok(account)) = found else { return Err(infra("E-INFRA-NSS", format!("user {uid} cannot be looked up"))) };
    tier_user(uid, account.map_or(source.gid, |account| account.gid.as_raw())).await
}

/// Returns a user who has only the rights that all of `readers` have.
pub(super) async fn reader_of(source: &Source, readers: Readers) -> Result<TierUser, Problem> {
    let gid = match readers {
        Readers::Owner => return owner_of(source).await,
        Readers::Group(gid) => gid,
        Readers::Everyone => TierUser::ANYONE,
    };
    Ok(TierUser { uid: TierUser::ANYONE, gid, groups: Vec::new() })
}

impl Performer {
    pub(super) async fn list_link(&self, link: &Link) -> Result<DatasetAnswer, Problem> {
        let (source, path) = (&link.source, self.inside(link.path(), In)?);
        self.need_upgrade(link.path()).await?;
        let owner = owner_of(source).await?;
        self.admit(&source.uri, (owner.uid, owner.gid), Use::Read).await?;
        let above = self.call(In, self.fs.in_place().follow(&self.mount, name::split(path).0, &owner)).await;
        let shared = above.ok().and_then(Result::ok).map(|(_, dir)| dir);
        let shared =
            shared.filter(|dir| dir.mode & SET_GID != 0 && (owner.uid == 0 || owner.groups.contains(&dir.gid)));
        let probed = self.list_widest(source, shared.map_or(owner.gid, |dir| dir.gid)).await?;
        let dir = self.call(In, self.fs.in_place().place_link(link, path, &owner)).await?.map_err(|cause| {
            let remedy = if link.dir.is_some() { "move it back, or remove the link" } else { "choose another path" };
            user_problem(NO_PLACE, format!("{} cannot be the link: {cause}", link.path()), remedy)
        })?;
        Ok(DatasetAnswer::Linked(probed, dir))
    }

    /// Lists a source for the widest readers that get as much of it as its owner does.
    async fn list_widest(&self, source: &Source, group: u32) -> Result<Probed, Problem> {
        let lacking = |probed: &Probed| LeftOut::count_of(&probed.left_out, LeftOutReason::LinkTarget);
        let (mut best, patterns) = (None::<Probed>, (source.include.clone(), source.exclude.clone()));
        for readers in [Readers::Everyone, Readers::Group(group), Readers::Owner] {
            match self.probe(&source.uri, reader_of(source, readers).await?, patterns.clone(), false).await {
                Ok(probed) if best.as_ref().is_none_or(|best| lacking(&probed) < lacking(best)) => {
                    best = Some(Probed { pin: format!("{} {readers:?}", probed.pin), readers, ..probed });
                }
                Ok(_) => {}
                Err(problem) if problem.class == FaultClass::User && (readers != Readers::Owner || best.is_some()) => {}
                Err(problem) => return Err(problem),
            }
            if best.as_ref().is_some_and(|best| lacking(best) == 0) {
                break;
            }
        }
        Ok(best.expect("the owner's listing either fails or is taken"))
    }
}
