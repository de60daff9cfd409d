//! Parses `attach.json`, the stager's description of a job's view, and decides whether the job may attach.

use std::collections::BTreeMap;

use forebay_control::node::{Attach, Fault, FaultClass};
use serde::Deserialize;

use crate::node::fault;

/// The fields of `attach.json` that a node needs. The stager writes more.
#[derive(Clone, PartialEq, Eq, Deserialize, Debug)]
pub(super) struct Document {
    /// The attempt that it describes.
    pub restart: u32,
    /// The job's user.
    pub uid: u32,
    /// Whether nodes may attach the attempt.
    pub ready: bool,
    /// The staging phase, for messages.
    #[serde(default)]
    pub phase: String,
    /// Environment variables for the job's tasks.
    pub env: BTreeMap<String, String>,
    /// Path of the view as it appears in `env`.
    pub view: String,
    /// Directory below `nodes` in which nodes create their marks for the attempt.
    pub marks: String,
    /// The names of the inputs that are directories.
    #[serde(default)]
    pub directories: Vec<String>,
    /// The names of the inputs that use the read-only dataset mount.
    #[serde(default)]
    pub read_only: Vec<String>,
    /// The checkpoint directories that have no marker, as paths below the view.
    #[serde(default)]
    pub unmarked_checkpoints: Vec<String>,
}

/// Whether a job may attach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum AttachDecision {
    /// Attach.
    Ready,
    /// Not yet, for this reason.
    NotYet(String),
    /// The stager has not seen this attempt yet, but will at its next poll of Slurm's queue. Holds the reason, for
    /// messages.
    Behind(String),
    /// The job must not attach.
    Refused(Fault),
}

impl Document {
    /// Parses the JSON.
    pub fn parse(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }

    /// Decides whether the requesting job may attach.
    pub fn judge(&self, asked: &Attach) -> AttachDecision {
        if self.uid != asked.uid {
            let text = format!(
                "the data of job {} belongs to user {}, and the job is user {}'s: ask your administrator",
                asked.job, self.uid, asked.uid
            );
            return AttachDecision::Refused(fault(FaultClass::User, "E-JOB-OWNER", text));
        }
        let text = || format!("its data is prepared for attempt {}, this is attempt {}", self.restart, asked.restart);
        if self.restart < asked.restart {
            return AttachDecision::Behind(text());
        }
        if self.restart > asked.restart && !asked.at_least {
            return AttachDecision::NotYet(text());
        }
        if !self.ready {
            return AttachDecision::NotYet(format!("its data is not ready (phase {})", self.phase));
        }
        AttachDecision::Ready
    }

    /// Returns `env` with paths in the view and in workspaces rewritten to their location on this node.
    pub fn env_at(&self, view: &str) -> BTreeMap<String, String> {
        let mount = |view: &str| view.rsplit_once("/job/").map_or("", |(mount, _)| mount).to_owned();
        let workspaces = [mount(&self.view), mount(view)].map(|mount| format!("{mount}/workspace"));
        let moved = |value: &String| {
            let below = |dir: &str| value.strip_prefix(dir).filter(|rest| rest.is_empty() || rest.starts_with('/'));
            let in_view = below(&self.view).map(|rest| format!("{view}{rest}"));
            let in_workspace = || below(&workspaces[0]).map(|rest| format!("{}{rest}", workspaces[1]));
            in_view.or_else(in_workspace).unwrap_or_else(|| value.clone())
        };
        self.env.iter().map(|(name, value)| (name.clone(), moved(value))).collect()
    }

    /// Appends a slash to the variables that name a directory by its symlink in `view`, so that tools follow the link.
    pub fn mark_directories(&self, view: &str, env: &mut BTreeMap<String, String>) {
        let inputs = format!("{view}/in/");
        let is_directory = |name: &str| self.directories.iter().any(|directory| directory == name);
        for path in env.values_mut().filter(|path| path.strip_prefix(&inputs).is_some_and(is_directory)) {
            path.push('/');
        }
    }
}

#[cfg(test)]
#[path = "document_tests.rs"]
mod tests;
