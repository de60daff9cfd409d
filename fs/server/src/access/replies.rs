//! Serves a credential's cluster requests, and removes from the replies what belongs to other filesystems.

use forebay_net::PeerInfo;
use forebay_types::{Epoch, FsId};
use forebay_wire::access::{AccessPolicy, site_tier};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::map::ClusterMap;

use super::{Principal, Refusal};
use crate::host::Member;

impl From<Refusal> for ClusterError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Denied(denial) => Self::Denied(denial),
            Refusal::Unsure => Self::NotHere { leader: None },
        }
    }
}

fn hide_in_map(who: &Principal<'_>, map: &mut ClusterMap) {
    map.filesystems.retain(|fs| who.readable(fs.id).is_ok());
    map.tiers.retain(|tier| who.readable(tier.fs).is_ok());
}

fn hide_in_policy(who: &Principal<'_>, policy: &mut AccessPolicy) {
    let own = who.credential.organization;
    let is_administered = |organization: u32| who.is_admin() && organization == own;
    let is_staged = |fs| who.readable(fs).is_ok_and(|export| export.is_stager);
    policy.filesystems.retain(|fs| is_administered(fs.ownership.organization) || is_staged(fs.id));
    for fs in &mut policy.filesystems {
        fs.rules.retain(|_| who.is_admin());
        fs.keys.iter_mut().for_each(|key| key.wrapped.clear());
    }
    let seen = &policy.filesystems;
    policy.snapshots.retain(|(_, of)| seen.iter().any(|fs| fs.id == *of));
    policy.user_tiers.retain(|tier| seen.iter().any(|fs| fs.tiers.contains(&site_tier(tier.id))));
    policy.credentials.retain(|credential| is_administered(credential.organization));
    policy.groups.retain(|group| is_administered(group.organization));
    policy.organizations.retain(|organization| organization.id == own);
    policy.shared_keys.clear();
}

fn hide(who: &Principal<'_>, reply: &mut ClusterReply) {
    let sees = |fs: FsId| who.readable(fs).is_ok();
    let names: Vec<&str> = who.exports().map(|export| export.fs.name.as_str()).collect();
    match reply {
        ClusterReply::Map(Some(map)) => hide_in_map(who, map),
        ClusterReply::Status(status) => {
            hide_in_map(who, &mut status.map);
            status.sessions.retain(|(_, _, fs, _)| names.contains(&fs.as_str()));
        }
        ClusterReply::AccessPolicy(Some(policy)) => hide_in_policy(who, policy),
        ClusterReply::Level(status) => status.sessions.retain(|(id, _)| id.credential() == who.credential.id),
        ClusterReply::Activity(activity) => {
            let staged: Vec<&str> = who.exports().filter(|it| it.is_stager).map(|it| it.fs.name.as_str()).collect();
            activity.rows.retain(|row| staged.contains(&row.filesystem.as_str()));
        }
        ClusterReply::Snapshots(catalog) => {
            catalog.snapshots.retain(|snapshot| sees(snapshot.fs));
            catalog.schedules.retain(|schedule| sees(schedule.fs));
            catalog.copies.retain(|copy| sees(copy.into));
            let ids: Vec<FsId> =
                catalog.snapshots.iter().map(|it| it.id).chain(catalog.copies.iter().map(|it| it.id)).collect();
            catalog.holds.retain(|(id, _)| ids.contains(id));
            catalog.failures.retain(|(id, _)| ids.contains(id));
        }
        ClusterReply::Error(ClusterError::NoFilesystem { have, .. }) => {
            *have = if names.is_empty() { "none".into() } else { names.join(", ") };
        }
        _ => {}
    }
}

impl Member {
    /// Returns the rule for a credential's mount, from a policy that is as new as this host's map.
    pub(crate) async fn mount_rule(&self, peer: &PeerInfo, fs: &str) -> Result<ClusterReply, ClusterError> {
        let no_rule = || ClusterError::Invalid { reason: "export rules do not apply to the cluster key".into() };
        let credential = peer.credential.ok_or_else(no_rule)?;
        let find = |policy: &AccessPolicy| {
            let who = Principal::of(policy, credential, peer.addr.ip()).map_err(ClusterError::Denied)?;
            who.mount_rule(fs).map_err(|denial| match who.is_admin() {
                // `visible` fills in what its organization has.
                true => ClusterError::NoFilesystem { name: fs.into(), have: String::new() },
                false => ClusterError::Denied(denial),
            })
        };
        let mut rule = find(&*self.access_at(self.map.epoch()).await?);
        if matches!(rule, Err(ClusterError::NoFilesystem { .. })) {
            // It may have been created a moment ago.
            if !self.refresh_access().await {
                return Err(Refusal::Unsure.into());
            }
            rule = find(&self.access.policy());
        }
        Ok(ClusterReply::MountRule(Box::new(rule?)))
    }

    /// Returns what the peer may see of a reply.
    pub(crate) async fn visible(&self, peer: &PeerInfo, mut reply: ClusterReply) -> Result<ClusterReply, ClusterError> {
        let Some(credential) = peer.credential else { return Ok(reply) };
        // A client keeps the map of an epoch, so it must not lack a filesystem that the epoch has exported.
        let epoch = match &reply {
            ClusterReply::Map(Some(map)) => map.epoch,
            ClusterReply::Status(status) => status.map.epoch,
            ClusterReply::AccessPolicy(Some(policy)) => policy.epoch(),
            _ => Epoch::default(),
        };
        let policy = self.access_at(epoch).await?;
        hide(&Principal::of(&policy, credential, peer.addr.ip()).map_err(ClusterError::Denied)?, &mut reply);
        Ok(reply)
    }
}
