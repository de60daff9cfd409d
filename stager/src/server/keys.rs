//! Users' own S3 keys, and what differs for a request from the network.

use forebay_client::ClientError;
use forebay_control::dataset::DatasetRequest;
use forebay_control::remote::Munge;
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_control::workspace::WorkspaceRequest;
use forebay_wire::access::UserKeys;
use forebay_wire::cluster::ClusterError;
use forebay_wire::store::Secret;

use super::{Service, refused, to_reply};

/// The most bytes of a user's keys, in either form. They must fit the buffer of the pipe to `unmunge`.
const KEYS_MAX_BYTES: usize = 16 << 10;

fn is_change(request: &StagerRequest) -> bool {
    use StagerRequest as R;
    match request {
        R::Check { .. }
        | R::Status { .. }
        | R::Wait { .. }
        | R::Report { .. }
        | R::Ping
        | R::Tasks { .. }
        | R::Tiers
        | R::Quota
        | R::NodeFault(_)
        | R::Gate { .. }
        | R::ListKeys
        | R::Overview
        | R::Variables { .. }
        | R::Generations { .. }
        | R::Dataset(DatasetRequest::List { .. })
        | R::Workspace(WorkspaceRequest::List) => false,
        R::Retry { .. } | R::Cancel { .. } | R::Amend { .. } | R::Out(_) | R::SetKeys { .. } => true,
        R::Dataset(_) | R::Workspace(_) | R::S3Keys(_) => true,
        R::As { .. } | R::Transfer(_) | R::In(_) | R::Activity { .. } => true,
        // A node's root could otherwise list every user's files.
        R::Purge(request) => *request != forebay_wire::purge::PurgeRequest::Status,
    }
}

fn bad_keys(cause: &str) -> StagerReply {
    refused(2, "E-KEYS", format!("the keys {cause}: give a credentials file with one S3 key pair"))
}

impl Service {
    /// Refuses root's changes where a node's root is no administrator. Decrypts a user's keys.
    pub(super) async fn admit_remote(
        &self,
        uid: u32,
        munge: &Munge,
        request: &mut StagerRequest,
    ) -> Result<(), Box<StagerReply>> {
        if let Some(inspector) = self.inspector.as_ref().filter(|_| uid == 0 && is_change(request))
            && inspector.are_nodes_confined().await
        {
            let text =
                "a node's root is no administrator here, so root can do this only on the stager's host: run it there";
            return Err(Box::new(refused(2, "E-CALL-ROOT", text)));
        }
        if let Some(Secret(keys)) = request.secret_mut() {
            if keys.len() > KEYS_MAX_BYTES {
                return Err(Box::new(bad_keys("are too long")));
            }
            let (munge, credential) = (munge.clone(), std::mem::take(keys));
            let signed = tokio::task::spawn_blocking(move || munge.verify(credential.as_bytes())).await;
            let own = signed.ok().and_then(Result::ok).filter(|signed| signed.uid == uid);
            *keys = own.ok_or_else(|| bad_keys("are not in a munge credential of yours"))?.payload;
        }
        Ok(())
    }

    pub(super) async fn own_keys(&self, uid: u32, change: Option<(String, Option<Secret>)>) -> StagerReply {
        let Some(inspector) = &self.inspector else { return to_reply(None, false) };
        let change = match change {
            Some((url, Some(Secret(text)))) => match serde_json::from_str::<UserKeys>(&text) {
                Ok(keys) if text.len() <= KEYS_MAX_BYTES => Some((url, Some(keys))),
                _ => return bad_keys("are not understood, or too long"),
            },
            change => change.map(|(url, _)| (url, None)),
        };
        match inspector.own_keys(uid, change).await {
            Ok(urls) => StagerReply::Keys(urls),
            Err(error @ ClientError::Cluster(ClusterError::Invalid { .. } | ClusterError::NotFound { .. })) => {
                refused(2, "E-KEYS", error.to_string())
            }
            Err(error) => refused(8, "E-KEYS", format!("the cluster cannot store or list keys now: {error}")),
        }
    }
}
