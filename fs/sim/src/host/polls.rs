//! The lease service: renewals, revocations and releases. Models `server`'s `metadata/leases.rs`.

use forebay_consensus::{CONFIRM_TIMEOUT_NS, ReadPermit};
use forebay_types::SessionId;
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration};

use super::Host;
use crate::event::{Step, Timer};
use crate::net::{Body, Node};

/// A long poll that waits for a revocation.
pub(super) struct Poll {
    from: Node,
    id: u64,
    session: SessionId,
    shards: Vec<(Registration, bool)>,
    arrived_ns: u64,
    until_ns: u64,
    /// Set once only leadership confirmations are missing: the read permits, the request time and the deadline.
    ending: Option<(Vec<Option<ReadPermit>>, u64, u64)>,
}

impl Poll {
    /// Returns the caller and its call id.
    pub fn caller(&self) -> (Node, u64) {
        (self.from, self.id)
    }
}

impl Host {
    /// A call of the lease service.
    pub(super) fn lease(&mut self, from: Node, id: u64, request: LeaseRequest, timeout_ns: u64, step: &mut Step<'_>) {
        let now = self.now(step);
        match request {
            LeaseRequest::Poll { session, shards, wait_ms } => {
                let wait = (u64::from(wait_ms) * 1_000_000).min(timeout_ns);
                let renew = |known: Registration| (known, self.renew(session, known, now));
                let shards = shards.into_iter().map(renew).collect();
                self.polls.push(Poll {
                    from,
                    id,
                    session,
                    shards,
                    arrived_ns: now,
                    until_ns: now + wait,
                    ending: None,
                });
                self.after(step, wait, Timer::Look);
            }
            LeaseRequest::BackupSubmit { .. } | LeaseRequest::Withdraw { .. } => {
                unreachable!("what hosts send for clients is a late copy, which the network makes here")
            }
            LeaseRequest::Give { session, shard, number, leases } => {
                let mut reply = LeaseReply::Statuses(vec![LeaseStatus::Unknown]);
                if let Some(replica) = self.replicas.get_mut(&shard)
                    && replica.leader_leases.table.knows(session, number)
                {
                    for lease in leases {
                        replica.leader_leases.table.give(session, (lease.fs, lease.ino), lease.keep, lease.number);
                    }
                    reply = LeaseReply::Done;
                }
                step.send(self.node(), from, Body::LeaseAnswer { id, reply });
            }
            // No client waits for the answer.
            LeaseRequest::Offer { session, shard, number, fs, inodes } => {
                if let Some(replica) = self.replicas.get_mut(&shard)
                    && replica.leader_leases.table.knows(session, number)
                {
                    inodes.into_iter().for_each(|ino| replica.leader_leases.table.offered(session, (fs, ino), now));
                }
            }
        }
    }

    /// Renews a session's leases and acknowledges the revocations it has seen. Returns false if it must register again.
    fn renew(&mut self, session: SessionId, known: Registration, now: u64) -> bool {
        let Some(replica) = self.replicas.get_mut(&known.shard) else { return false };
        let is_known = replica.leader_leases.table.renew(session, known.number, known.seen, now);
        let heard = if is_known { replica.book.confirm_registration(session) } else { None };
        self.put_into_log(known.shard, heard);
        is_known
    }

    /// Answers the polls that have revocations to deliver or have timed out.
    pub(super) fn poll_polls(&mut self, step: &mut Step<'_>) {
        let now = self.now(step);
        for mut poll in std::mem::take(&mut self.polls) {
            if poll.ending.is_none() && (now >= poll.until_ns || !self.is_quiet(&poll)) {
                let permit = |(known, good): &(Registration, bool)| {
                    let replica = self.replicas.get(&known.shard).filter(|_| *good)?;
                    replica.lead.begin(poll.arrived_ns).ok()
                };
                poll.ending = Some((poll.shards.iter().map(permit).collect(), now, now + CONFIRM_TIMEOUT_NS));
                self.after(step, CONFIRM_TIMEOUT_NS, Timer::Look);
            }
            match self.standings(&poll, now) {
                Some(standings) => {
                    let reply = LeaseReply::Statuses(standings);
                    step.send(self.node(), poll.from, Body::LeaseAnswer { id: poll.id, reply });
                }
                None => self.polls.push(poll),
            }
        }
    }

    fn is_quiet(&self, poll: &Poll) -> bool {
        poll.shards.iter().all(|(known, good)| {
            let replica = self.replicas.get(&known.shard).filter(|_| *good);
            replica.is_some_and(|replica| {
                let told = replica.leader_leases.table.revokes(poll.session, known.number);
                told.is_some_and(|(told, _)| told <= known.seen) && replica.lead.ready.is_some()
            })
        })
    }

    /// Returns the session's lease status on each shard, or `None` while this host's leadership is still unconfirmed.
    fn standings(&self, poll: &Poll, now: u64) -> Option<Vec<LeaseStatus>> {
        let (permits, asked, until) = poll.ending.as_ref()?;
        let mut standings = Vec::with_capacity(permits.len());
        for ((known, _), permit) in poll.shards.iter().zip(permits) {
            let (Some(permit), Some(replica)) = (permit, self.replicas.get(&known.shard)) else {
                standings.push(LeaseStatus::Unknown);
                continue;
            };
            let standing = replica.leader_leases.table.revokes(poll.session, known.number);
            let allowed = replica.lead.allows(*permit, *asked);
            match standing {
                Some((told, revokes)) if allowed => standings.push(LeaseStatus::Valid { told, revokes }),
                Some(_) if replica.lead.is_same_term(*permit) && now < *until => return None,
                _ => standings.push(LeaseStatus::Unknown),
            }
        }
        Some(standings)
    }
}
