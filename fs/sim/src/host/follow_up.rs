//! A host's follow-up work after applying entries: cross-shard steps, orphans, and a new leader's duties.

use std::collections::BTreeSet;

use forebay_meta::{Effect, Input};
use forebay_types::ShardId;
use forebay_wire::meta::MutateOp;

use super::replica::FollowUp;
use super::{FS, Host, REGISTRATION_GRACE_NS, SWEEP_NS, Work};
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;

impl Host {
    pub(super) fn run_follow_up(&mut self, id: ShardId, todo: FollowUp, step: &mut Step<'_>) {
        let Some(replica) = self.replicas.get(&id).filter(|replica| replica.leads()) else { return };
        let (lead, mut reaps, mut steps, mut crowded) = (replica.lead, Vec::new(), Vec::new(), BTreeSet::new());
        if todo.took_over {
            if step.bug != Some(InjectedBug::ForgottenOutbox) {
                steps = replica.shard.outbox(usize::MAX).expect("store failed");
            }
            self.sessions.extend(replica.shard.sessions().expect("store failed"));
            self.after(step, REGISTRATION_GRACE_NS, Timer::SettleIn(id, lead.ready.unwrap_or_default()));
            if id == ShardId(0) {
                let input = forebay_meta::host_mutation(FS, MutateOp::MakeRoot);
                self.inbox.push_back(Work::Input(id, None, input, None));
            }
        }
        for effect in todo.effects {
            match effect {
                Effect::Send(round) => steps.push(round),
                // An open orphan is deleted at its last close instead.
                Effect::Orphaned { fs, ino } if !self.replicas[&id].opens.is_open(fs, ino) => {
                    reaps.push(Input::Reap { fs, ino });
                }
                Effect::Crowded { dir, .. } => drop(crowded.insert(dir)),
                Effect::Orphaned { .. }
                | Effect::Reply { .. }
                | Effect::Opened { .. }
                | Effect::Wanted { .. }
                | Effect::SessionEnded { .. } => {}
            }
        }
        self.submit_reaps(id, reaps, step);
        crowded.into_iter().for_each(|dir| self.split(id, dir, step));
        steps.into_iter().for_each(|round| self.begin_txn_driver(id, forebay_meta::TxnDriver::new(round), step));
    }

    pub(super) fn submit_reaps(&mut self, shard: ShardId, reaps: Vec<Input>, step: &Step<'_>) {
        if step.bug != Some(InjectedBug::KeptOrphans) {
            self.inbox.extend(reaps.into_iter().map(|reap| Work::Input(shard, None, reap, None)));
        }
    }

    /// Ends the grace period in which sessions report open files, and deletes the remaining orphans.
    pub(super) fn settle_in(&mut self, shard: ShardId, term: u64, step: &mut Step<'_>) {
        let Some(replica) = self.replicas.get_mut(&shard).filter(|r| r.lead.ready == Some(term)) else { return };
        replica.opens.complete();
        let orphans = replica.shard.orphans(None, usize::MAX).expect("store failed");
        let reaps = orphans.into_iter().map(|(fs, ino)| Input::Reap { fs, ino }).collect();
        self.submit_reaps(shard, reaps, step);
        self.after(step, SWEEP_NS, Timer::SettleIn(shard, term));
    }
}
