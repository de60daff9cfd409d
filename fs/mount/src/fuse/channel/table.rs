//! The attached channels, and the limits on them.

use std::hash::{BuildHasher, RandomState};

use forebay_channel::control::ChannelId;
use rustc_hash::FxHashMap;

use super::Refusal;

/// Each channel takes a thread.
const MAX_CHANNELS: usize = 512;
const MAX_CHANNELS_PER_USER: usize = 256;
/// Pages that the daemon touches first are charged to it, not to the job.
const MAX_GIB_PER_USER: usize = 4;

#[derive(Default)]
pub(super) struct Table {
    /// The owner and the size of the data area.
    channels: FxHashMap<ChannelId, (u32, usize)>,
    ids_made: u64,
    random: RandomState,
}

impl Table {
    /// Admits a channel and returns its id.
    pub fn insert(&mut self, uid: u32, data_bytes: usize) -> Result<ChannelId, Refusal> {
        let own = || self.channels.values().filter(|(owner, _)| *owner == uid).map(|(_, bytes)| bytes);
        if own().count() >= MAX_CHANNELS_PER_USER || own().sum::<usize>() + data_bytes > MAX_GIB_PER_USER << 30 {
            return Err(Refusal::UserLimit { uid, channels: MAX_CHANNELS_PER_USER, gib: MAX_GIB_PER_USER });
        }
        if self.channels.len() >= MAX_CHANNELS {
            return Err(Refusal::NodeLimit(MAX_CHANNELS));
        }
        loop {
            self.ids_made += 1;
            let id = ChannelId(self.random.hash_one(self.ids_made));
            if id != ChannelId::NONE && !self.channels.contains_key(&id) {
                self.channels.insert(id, (uid, data_bytes));
                return Ok(id);
            }
        }
    }

    pub fn remove(&mut self, id: ChannelId) {
        self.channels.remove(&id);
    }

    pub fn owner(&self, id: ChannelId) -> Option<u32> {
        self.channels.get(&id).map(|(uid, _)| *uid)
    }

    /// Whether no channel has ever been attached.
    pub fn is_unused(&self) -> bool {
        self.ids_made == 0
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
