//! The task that serves the node socket, and its part in a [restart](crate::restart).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::node::server::Paused;
use crate::node::{Listener, Service};
use crate::restart::Descriptors;
use crate::restart::state::{SavedJobs, SavedListener};

/// A node service that is running.
pub(crate) struct NodeServer {
    listener: Arc<Listener>,
    service: Arc<Service>,
    task: JoinHandle<()>,
}

impl NodeServer {
    /// Starts serving, with the jobs that the previous program has attached.
    pub fn start(listener: Listener, service: Service, jobs: Option<SavedJobs>) -> Self {
        let (listener, service) = (Arc::new(listener), Arc::new(service));
        if let Some(SavedJobs { attached, flushing, .. }) = jobs {
            for saved in attached {
                let (job, paths) = (saved.job, service.paths.restore_job(saved));
                super::reports::watch(service.fs.clone(), job, &paths, None);
                service.jobs().attached.insert(job, paths);
            }
            flushing.into_iter().for_each(|ended| service.clone().keep_flushing(ended));
        }
        Self { task: tokio::spawn(listener.clone().serve(service.clone())), listener, service }
    }

    /// Closes the socket and removes its file.
    pub async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
    }

    /// Leaves new callers waiting in the kernel until the result is dropped. Returns `None` if a request or the flush of
    /// an ended job is still running after `time`.
    pub async fn pause(&self, time: Duration) -> Option<Paused<'_>> {
        let paused = tokio::time::timeout(time, self.listener.pause()).await.ok()?;
        self.service.jobs().flushing.is_empty().then_some(paused)
    }

    pub fn save_socket(&self, descriptors: &mut Descriptors) -> io::Result<SavedListener> {
        self.listener.save(descriptors)
    }

    /// Call it while [paused](Self::pause), when no job is being flushed.
    pub fn save(&self, descriptors: &mut Descriptors) -> io::Result<(SavedListener, SavedJobs)> {
        let attached = self.service.jobs().attached.iter().map(|(job, paths)| paths.save(*job)).collect();
        let jobs = SavedJobs { bytes: self.service.paths.bytes(), attached, flushing: Vec::new() };
        Ok((self.save_socket(descriptors)?, jobs))
    }
}
