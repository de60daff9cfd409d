//! The jobs' holds on datasets. A dataset has one hold for all its jobs, so its cost does not grow with their number.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_types::{InodeId, Uuid};

use crate::core::Record;
use crate::fs::{FsError, Holder, StagingFs};

/// How long a dataset's directory and its hold are taken to be as they were found. Root can remove both.
const TRUSTED_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Hold {
    jobs: HashSet<u32>,
    /// The jobs from the journal, which an earlier release may have given a hold of their own.
    recovered: HashSet<u32>,
    /// The directory, and when its hold was set.
    set: Option<(InodeId, Instant)>,
}

/// The jobs that hold each dataset.
#[derive(Default)]
pub(super) struct Holds(Mutex<HashMap<Uuid, Arc<tokio::sync::Mutex<Hold>>>>);

impl Holds {
    /// Counts every job that may hold a dataset according to the journal.
    pub fn recover<'a>(records: impl Iterator<Item = &'a Record>) -> Self {
        let mut holds = HashMap::<Uuid, Hold>::new();
        for record in records {
            for dataset in record.inputs.iter().filter(|input| !input.dropped).filter_map(|input| input.dataset) {
                let hold = holds.entry(dataset).or_default();
                hold.jobs.insert(record.key.job);
                hold.recovered.insert(record.key.job);
            }
        }
        Self(Mutex::new(holds.into_iter().map(|(dataset, hold)| (dataset, Arc::new(hold.into()))).collect()))
    }

    fn of(&self, dataset: Uuid) -> Arc<tokio::sync::Mutex<Hold>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(dataset).or_default().clone()
    }

    /// Creates a dataset's directory if it is missing, and holds it for a job.
    pub async fn take(
        &self,
        fs: &dyn StagingFs,
        dataset: Uuid,
        (uid, gid): (u32, u32),
        job: u32,
    ) -> Result<InodeId, FsError> {
        let hold = self.of(dataset);
        let mut hold = hold.lock().await;
        hold.jobs.insert(job);
        if let Some((dir, _)) = hold.set.filter(|(_, at)| at.elapsed() < TRUSTED_FOR) {
            return Ok(dir);
        }
        let dir = fs.ensure_dataset(dataset, uid, gid).await?;
        fs.set_hold(dataset).await?;
        hold.set = Some((dir, Instant::now()));
        Ok(dir)
    }

    /// Ends a job's share of a hold, and the hold itself if that was the last.
    pub async fn release(&self, fs: &dyn StagingFs, dataset: Uuid, job: u32) -> Result<(), FsError> {
        let shared = self.of(dataset);
        let mut hold = shared.lock().await;
        if hold.recovered.contains(&job) {
            fs.drop_hold(dataset, Holder::Job(job)).await?;
            hold.recovered.remove(&job);
        }
        hold.jobs.remove(&job);
        if hold.jobs.is_empty() {
            hold.set = None;
            fs.drop_hold(dataset, Holder::Jobs).await?;
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            // Only the map and this call refer to it, so no other job is waiting for it.
            if Arc::strong_count(&shared) == 2 {
                all.remove(&dataset);
            }
        }
        Ok(())
    }
}
