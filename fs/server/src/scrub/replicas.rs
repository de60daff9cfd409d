//! Compares a shard's replicas at one log index, and has those replaced that the majority contradicts.

use std::time::{Duration, Instant};

use forebay_client::Cluster;
use forebay_meta::Input;
use forebay_net::call_raft;
use forebay_types::{HostId, ShardId};
use forebay_wire::map::HostState;
use forebay_wire::meta::MetaReply;
use forebay_wire::raft::{DigestState, RaftReply, RaftRequest};
use forebay_wire::scrub::DamageKind;

use super::Scrubber;
use crate::host::Member;

/// How long a replica may take to apply the entry, or to reply. It is then left out of the comparison.
const BEHIND: Duration = Duration::from_secs(10);
/// Least pause between polls. A digest can take longer than an RPC may wait.
const POLL: Duration = Duration::from_millis(50);

/// The result of a comparison.
#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    /// The replicas that replied are equal.
    Equal,
    /// A majority, to which `source` belongs, contradicts the `wrong` replicas.
    Outvoted { source: HostId, wrong: Vec<HostId> },
    /// They differ, and no digest has a majority of the voters.
    Undecided,
}

/// Judges the digests of a group's voters. `None` stands for a replica that cannot read its rows.
fn judge(voters: usize, digests: &[(HostId, Option<[u8; 32]>)]) -> Verdict {
    let votes =
        |digest: &Option<[u8; 32]>| digests.iter().filter(|(_, other)| other.is_some() && other == digest).count();
    if digests.iter().all(|(_, digest)| votes(digest) == digests.len()) {
        return Verdict::Equal;
    }
    let Some((source, right)) = digests.iter().find(|(_, digest)| votes(digest) * 2 > voters) else {
        return Verdict::Undecided;
    };
    let wrong = digests.iter().filter(|(_, digest)| digest != right).map(|(host, _)| *host).collect();
    Verdict::Outvoted { source: *source, wrong }
}

async fn ask(member: &Member, host: HostId, request: &RaftRequest) -> Option<RaftReply> {
    let address = member.map.get().host(host).filter(|host| host.state == HostState::Up)?.address.clone();
    call_raft(&member.client.peer(&address), request, BEHIND).await.ok()
}

/// Polls a replica for as long as `goes_on` holds for its state and the time waited. Returns `None` if it is down.
async fn wait_for(
    member: &Member,
    (shard, id): (ShardId, u64),
    host: HostId,
    goes_on: impl Fn(DigestState, Duration) -> bool,
) -> Option<DigestState> {
    let started = Instant::now();
    loop {
        let RaftReply::Digest(state) = ask(member, host, &RaftRequest::Digest { shard, id }).await? else {
            return None;
        };
        if !goes_on(state, started.elapsed()) {
            return Some(state);
        }
        tokio::time::sleep(POLL.max(started.elapsed() / 20)).await;
    }
}

impl Scrubber {
    pub(super) async fn compare_replicas(&mut self, shard: ShardId) {
        let member = self.member.clone();
        let Ok(random) = Cluster::new_task_id() else { return };
        let id = u128::from_be_bytes(random.0) as u64;
        if member.metadata.submit(shard, Input::Digest { id }).await != MetaReply::Done {
            return;
        }
        let status = member.metadata.replicas().into_iter().find(|replica| replica.shard == shard);
        let (voters, mut digests) = (status.map(|status| status.voters).unwrap_or_default(), Vec::new());
        let is_due =
            |state, waited| state == DigestState::Running || (state == DigestState::Unknown && waited < BEHIND);
        for &host in &voters {
            match wait_for(&member, (shard, id), host, is_due).await {
                Some(DigestState::Done(digest)) => digests.push((host, Some(digest))),
                Some(DigestState::Unreadable) => digests.push((host, None)),
                _ => {}
            }
        }
        self.findings.shards += u64::from(digests.len() == voters.len());
        let map = member.map.get();
        let name = |host: HostId| map.host(host).map_or_else(|| host.to_string(), |host| host.name.clone());
        match judge(voters.len(), &digests) {
            Verdict::Equal => {}
            Verdict::Undecided => {
                let hosts: Vec<String> = digests.iter().map(|(host, _)| name(*host)).collect();
                let what = format!("the replicas of {shard} on {} differ, with no majority", hosts.join(", "));
                self.note_damage(DamageKind::ReplicasDiffer, what);
            }
            Verdict::Outvoted { source, wrong } => {
                for host in wrong {
                    let is_begun = ask(&member, host, &RaftRequest::Replace { shard, from: source }).await;
                    let state = wait_for(&member, (shard, id), host, |state, _| state == DigestState::Replacing).await;
                    // A replica that has been replaced has forgotten the comparison, or repeats it.
                    let is_replaced =
                        is_begun == Some(RaftReply::Taken) && !matches!(state, None | Some(DigestState::Unreadable));
                    let (kind, outcome) = match is_replaced {
                        true => (DamageKind::ReplicaReplaced, "has been replaced"),
                        false => (DamageKind::ReplicasDiffer, "could not be replaced"),
                    };
                    let what =
                        format!("the replica of {shard} on {} differed from the majority, and {outcome}", name(host));
                    self.note_damage(kind, what);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "replicas_tests.rs"]
mod tests;
