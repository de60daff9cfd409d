//! Recalls the paths that the site's path rules name for a job.
//!
//! The job starts whatever happens here, because reading a cold file recalls it too.

use forebay_control::node::{NodeReply, NodeRequest, Recall};
use forebay_hook::{Deadline, JobKey, Settings, call};
use forebay_site_config::SiteConfig;

/// Recalls each rule's path, waiting until the deadline at most.
pub fn run(site: &SiteConfig, settings: &Settings, key: &JobKey, user: &str, deadline: Deadline) {
    for rule in site.path_rule.iter().filter(|rule| rule.recalls()) {
        let recalled = rule.path(key.job, user).map_err(|error| error.to_string());
        if let Err(reason) = recalled.and_then(|path| recall(settings, key, &path, deadline.rest())) {
            forebay_program::message!("forebay-prolog: job {}: {reason}", key.job);
        }
    }
}

fn recall(settings: &Settings, key: &JobKey, path: &str, deadline: Deadline) -> Result<(), String> {
    let budget_ms = deadline.daemon_budget_ms();
    let request = Recall { job: key.job, restart: key.restart, path: path.to_owned(), budget_ms };
    match call(&settings.socket, NodeRequest::Recall(request), deadline).map_err(|error| error.to_string())? {
        NodeReply::Recalled { complete: true } => Ok(()),
        NodeReply::Recalled { complete: false } => Err(format!("{path} is still being recalled; the job starts")),
        NodeReply::Failed(fault) => Err(fault.text),
        other => Err(format!("the Forebay client replied to a recall with {other:?}")),
    }
}
