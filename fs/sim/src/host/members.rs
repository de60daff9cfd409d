//! Adds and removes replicas to follow the map, one group member at a time. Models the same logic in `server`'s
//! `metadata/driver.rs`.

use forebay_consensus::{Group, next_change};
use forebay_meta::ShardConfig;
use forebay_types::{HostId, ShardId};
use forebay_wire::raft::MembersChange;

use super::{BALANCE_TICKS, Host, LEAD_TICKS, Replica, receipt_key};
use crate::faults::Faults;

impl Host {
    /// Opens the replicas that are in the store, and those that the map gives this host.
    pub(super) fn open_all(&mut self, faults: &Faults) {
        for shard in (0..self.map.shards.len() as u16).map(ShardId) {
            let is_here = Group::exists(&self.kv, shard).expect("store failed");
            if !is_here {
                // Clean up after an interrupted erasure.
                forebay_meta::erase(&*self.kv, shard).expect("store failed");
            }
            let replicas = self.map.replicas(shard);
            if is_here || replicas.contains(&self.id) {
                self.open(shard, replicas.first() == Some(&self.id), faults);
            }
        }
    }

    /// Opens a replica if it is not open. A new one waits for a snapshot. `preferred` means that it should lead.
    pub(super) fn open(&mut self, shard: ShardId, preferred: bool, faults: &Faults) {
        if self.replicas.contains_key(&shard) {
            return;
        }
        let config = ShardConfig {
            shard,
            shard_count: self.map.shards.len() as u16,
            receipt_key: receipt_key(),
            // Hosts differ in their settings, and their replicas must still agree.
            split_above: faults.split_above.saturating_add(u64::from(self.id.0 % 3) * 2),
            split_window: faults.split_window,
        };
        let bounds = (faults.log_kept, faults.most_leases + self.id.0 as usize % 3);
        let replica = Replica::open(self.kv.clone(), config, (self.id, preferred), bounds);
        self.replicas.insert(shard, replica);
    }

    /// Moves membership and leadership one step towards the map.
    pub(super) fn balance(&mut self, now_ns: u64, faults: &Faults) {
        for shard in (0..self.map.shards.len() as u16).map(ShardId) {
            if self.map.replicas(shard).contains(&self.id) {
                self.open(shard, false, faults);
            }
        }
        for (shard, replica) in self.replicas.iter_mut().filter(|(_, replica)| replica.leads()) {
            replica.led_ticks = replica.led_ticks.saturating_add(BALANCE_TICKS);
            let (wanted, members) = (self.map.replicas(*shard), replica.group.raft_status().members);
            let able =
                |host: &&HostId| **host != self.id && members.voters.contains(host) && replica.group.caught_up(**host);
            let better = match wanted.contains(&self.id) {
                true => wanted.first().filter(|_| replica.led_ticks >= LEAD_TICKS).filter(able),
                false => wanted.iter().find(able),
            };
            if let Some(better) = better {
                replica.hand_over(*better);
                continue;
            }
            match next_change(&members, wanted, self.id, &|host| replica.group.caught_up(host)) {
                // Messages from its former replica may still be in flight.
                Some(MembersChange::AddLearner(host)) if replica.removed_recently(host, now_ns) => {}
                // Refused while the previous change is in progress.
                Some(change) => drop(replica.group.change_members(change)),
                None => {}
            }
        }
    }
}
