//! Tells the node's client the I/O limits of a job's partition. The job starts whatever happens here.

use forebay_control::node::{IoLimit, NodeReply, NodeRequest};
use forebay_hook::{Deadline, JobKey, Settings, call};
use forebay_site_config::SiteConfig;

/// Sends the limits, if the site has any for the partition.
pub fn run(settings: &Settings, key: &JobKey, uid: u32, partition: &str, deadline: Deadline) {
    if let Err(reason) = limit(settings, key, uid, partition, deadline) {
        forebay_program::message!("forebay-prolog: job {} runs without its I/O limits: {reason}", key.job);
    }
}

fn limit(settings: &Settings, key: &JobKey, uid: u32, partition: &str, deadline: Deadline) -> Result<(), String> {
    let config = SiteConfig::load(&settings.site).map_err(|error| error.to_string())?;
    let Some(found) = config.io_limit_of(partition).filter(|it| it.bandwidth.is_some() || it.operations.is_some())
    else {
        return Ok(());
    };
    let (bytes_per_sec, operations_per_sec) = (found.bandwidth.map(|size| size.0), found.operations);
    let limit = IoLimit { job: key.job, leader: key.leader, uid, bytes_per_sec, operations_per_sec };
    match call(&settings.socket, NodeRequest::Limit(limit), deadline).map_err(|error| error.to_string())? {
        NodeReply::Limited => Ok(()),
        other => Err(format!("the Forebay client replied with {other:?}; upgrade it and mount again")),
    }
}
