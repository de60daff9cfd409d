//! Root's requests in a user's name, and what users ask in place of the cluster.

use forebay_control::stager::{StagerReply, StagerRequest};

use super::{Service, refused, to_reply, unreachable_fs};
use crate::perform::tier_user;

/// Returns the user and group that a request is served as, and the request itself.
pub(super) async fn acting(
    caller: (u32, u32),
    request: StagerRequest,
) -> Result<((u32, u32), StagerRequest), Box<StagerReply>> {
    let StagerRequest::As { user, uid, request } = request else { return Ok((caller, request)) };
    if caller.0 != 0 || uid == 0 {
        return Err(Box::new(not_root()));
    }
    let name = user.clone();
    match tokio::task::spawn_blocking(move || nix::unistd::User::from_name(&name)).await {
        Ok(Ok(Some(found))) if found.uid.as_raw() == uid => Ok(((uid, found.gid.as_raw()), *request)),
        Ok(Ok(_)) => {
            let text =
                format!("there is no user {user:?} with the id {uid} any more: ask an administrator for a new token");
            Err(Box::new(refused(2, "E-ACCESS-DENIED", text)))
        }
        _ => Err(Box::new(refused(8, "E-INFRA-NSS", format!("user {user:?} cannot be looked up; try again")))),
    }
}

pub(super) fn not_root() -> StagerReply {
    refused(2, "E-ACCESS-DENIED", "only root can act for a user, and only for one other than root")
}

impl Service {
    pub(super) async fn own_files(&self, (uid, gid): (u32, u32), request: StagerRequest) -> StagerReply {
        let Some(own) = self.own_files.clone() else { return to_reply(None, false) };
        match request {
            StagerRequest::Transfer(request) => match tier_user(uid, gid).await {
                Ok(user) => {
                    own.transfer(user, request).await.map_or_else(StagerReply::Refused, StagerReply::Transferred)
                }
                Err(problem) => refused(8, &problem.code, problem.text),
            },
            StagerRequest::Activity { within_ms } => {
                own.activity(uid, within_ms).await.map_or_else(|error| unreachable_fs(&error), StagerReply::Activity)
            }
            _ => StagerReply::Overview(own.overview(self.handle.slurm_error().is_some()).await),
        }
    }
}
