//! Divides a host's shards among its [driver](super::driver) threads, and starts and stops those.

use std::thread::JoinHandle;

use forebay_types::ShardId;
use forebay_wire::raft::RaftMessage;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::TICK;
use super::driver::{Driver, Work};

/// Capacity of a driver's queue. Senders wait while it is full.
const QUEUE: usize = 4096;

/// The shards of one driver. All hosts divide shards alike, so that one driver's messages go to one other driver.
#[derive(Clone, Copy)]
pub(super) struct Assignment {
    pub index: usize,
    division: Division,
}

impl Assignment {
    pub fn has(self, shard: ShardId) -> bool {
        self.division.driver_of(shard) == self.index
    }
}

/// Gives each driver a run of consecutive shards. Hosts take turns at leading shards, so each run has its share of a
/// host's leaders, which cost more than followers.
#[derive(Clone, Copy)]
pub(super) struct Division {
    pub drivers: usize,
    pub shards: usize,
}

impl Division {
    fn driver_of(self, shard: ShardId) -> usize {
        (usize::from(shard.0) * self.drivers / self.shards.max(1)).min(self.drivers - 1)
    }
}

/// The driver threads and their queues.
pub(super) struct Drivers {
    division: Division,
    queues: Vec<mpsc::Sender<Work>>,
    threads: Vec<JoinHandle<()>>,
}

/// The drivers have ended.
pub(super) struct Ended;

impl Drivers {
    /// Starts the threads, each with the driver that `make` returns for its shards and its queue.
    pub fn start(
        division: Division,
        mut make: impl FnMut(Assignment, mpsc::WeakSender<Work>) -> Driver,
    ) -> std::io::Result<Self> {
        let mut drivers = Self { division, queues: Vec::new(), threads: Vec::new() };
        for index in 0..division.drivers {
            let (queue, inbox) = mpsc::channel(QUEUE);
            let driver = make(Assignment { index, division }, queue.downgrade());
            let thread = std::thread::Builder::new().name(format!("metadata-{index}"));
            drivers.threads.push(thread.spawn(move || driver.run(inbox))?);
            tokio::spawn(tick(queue.downgrade()));
            drivers.queues.push(queue);
        }
        Ok(drivers)
    }

    pub fn queues(&self) -> &[mpsc::Sender<Work>] {
        &self.queues
    }

    /// The queue of a shard's driver.
    pub fn of(&self, shard: ShardId) -> &mpsc::Sender<Work> {
        &self.queues[self.division.driver_of(shard)]
    }

    /// Passes Raft messages to their drivers.
    pub async fn deliver(&self, mut messages: Vec<RaftMessage>) -> Result<(), Ended> {
        if let [only] = &self.queues[..] {
            return only.send(Work::Messages(messages)).await.map_err(|_| Ended);
        }
        for (index, queue) in self.queues.iter().enumerate() {
            let assignment = Assignment { index, division: self.division };
            let own: Vec<RaftMessage> = messages.extract_if(.., |message| assignment.has(message.shard)).collect();
            // A driver that is stuck must not block the connection for the others. Raft resends what is dropped.
            if !own.is_empty() && matches!(queue.try_send(Work::Messages(own)), Err(TrySendError::Closed(_))) {
                return Err(Ended);
            }
        }
        Ok(())
    }
}

/// Sends ticks to a driver until it stops.
async fn tick(queue: mpsc::WeakSender<Work>) {
    let mut timer = tokio::time::interval(TICK);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let Some(queue) = queue.upgrade() else { return };
        if queue.send(Work::Tick).await.is_err() {
            return;
        }
    }
}

/// Stops and joins the threads, which first finish their current iteration. A driver holds a handle to the store, and
/// the store must be closed, by dropping its last handle, before the process exits.
impl Drop for Drivers {
    fn drop(&mut self) {
        for queue in &self.queues {
            // A driver drains its queue continuously, so there will soon be space, unless it has exited.
            while let Err(TrySendError::Full(_)) = queue.try_send(Work::Stop) {
                std::thread::yield_now();
            }
        }
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a metadata driver panicked");
            }
        }
    }
}
