//! The parts of a job's record, by the stage that uses them. The journal stores their fields side by side.

use std::collections::{BTreeMap, BTreeSet};

use forebay_control::node::PathReport;
use forebay_control::stager::Problem;
use forebay_directive::{Gate, OnError};
use serde::{Deserialize, Serialize};

use crate::core::ids::Millis;
use crate::core::slurm::slurm_job::Ending;
use crate::core::stages::relief::{Eviction, Pushback};

/// How the job waits for its inputs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StageInRecord {
    /// The job's `gate=` option, with `auto` resolved.
    pub gate: Gate,
    /// What happens when inputs cannot be staged.
    pub on_error: OnError,
    /// Stage-in timeout, in milliseconds.
    pub wait_ms: Millis,
    /// When the stage-in timeout started: when the job was first seen, retried or staged again.
    pub wait_since_ms: Millis,
    /// Whether the inputs must be staged again: their holds are dropped, then they are probed again.
    pub restage: bool,
    /// Whether the user has cancelled staging. The dataset holds are dropped until a retry.
    pub withdrawn: bool,
    /// The failure for which `on_error=cancel` has cancelled the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_for: Option<Problem>,
    /// Whether the job is being held because a source has changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outdated: bool,
    /// How often it has been staged again for that reason.
    #[serde(default)]
    pub restages: u32,
}

/// The jobs whose outputs it may need.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct UpstreamRecord {
    /// The jobs and arrays that Slurm has shown this job to depend on.
    #[serde(default)]
    pub parents: BTreeSet<u32>,
    /// Whether the job has depended on a single task of an array, so that its sources may differ from its siblings'.
    #[serde(default)]
    pub follows_task: bool,
    /// The parents whose success it depends on, and so the delivery of all their outputs.
    #[serde(default)]
    pub ok_parents: BTreeSet<u32>,
    /// The ids of the other components of a heterogeneous job.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub components: BTreeSet<u32>,
    /// Whether its user has chosen not to wait for other jobs' outputs.
    #[serde(default, rename = "ignores_upstream")]
    pub ignored: bool,
    /// Whether its user has accepted that a parent did not deliver, until it has resolved its inputs again.
    #[serde(default, rename = "accepts_upstream")]
    pub accepted: bool,
    /// Whether the jobs before it have delivered their outputs, so that it may resolve its inputs.
    #[serde(default, rename = "upstream_done")]
    pub done: bool,
}

/// The job's share of the hot tier.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct SpaceRecord {
    /// Whether the space for its inputs and scratch has been granted.
    #[serde(default)]
    pub reserved: bool,
    /// Whether it has given up its space and its dataset holds, in favour of a job that starts sooner.
    #[serde(default)]
    pub yielded: bool,
    /// Whether its space includes what is reserved for jobs that Slurm may preempt for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overtook: bool,
    /// Its preemption, if that has a grace time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<crate::core::stages::relief::Grace>,
    /// Whether it was ready, and had to give its space to another job.
    #[serde(default)]
    pub pushback: Pushback,
    /// Whether a limit of Slurm kept it from starting then. Its hold hides that reason.
    #[serde(default)]
    pub was_limited: bool,
}

/// The state of the job's view.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct ViewRecord {
    /// Whether the view exists, with all its links.
    #[serde(rename = "view")]
    pub exists: bool,
    /// Whether any part of the view may exist.
    #[serde(rename = "view_begun")]
    pub begun: bool,
    /// Whether the view was renamed to free its path for a newer job with the same id.
    #[serde(default)]
    pub aside: bool,
}

/// The job's hold in Slurm.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct HoldRecord {
    /// Whether the job has a Slurm hold that the stager must release.
    pub held: bool,
    /// Whether the job must be held before Slurm starts it again.
    #[serde(rename = "hold_wanted")]
    pub wanted: bool,
    /// Whether the last release is confirmed.
    #[serde(default)]
    pub release: Release,
    /// How often Slurm has lost this job's release or start without counting a new attempt.
    #[serde(default)]
    pub again: u32,
    /// Whether a dependency failed while the stager held it. Slurm then calls that hold an administrator's.
    #[serde(default, rename = "hold_relabelled")]
    pub relabelled: bool,
}

/// The current attempt on its nodes.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct RunRecord {
    /// Whether Slurm has allocated nodes to this attempt.
    pub started: bool,
    /// Whether an earlier attempt has used the scratch.
    pub resumed: bool,
    /// Nodes that attached this attempt.
    pub nodes: Vec<NodeRecord>,
    /// The nodes' traffic by path, summed for each start of the job and keyed by [`super::Record::marks`].
    #[serde(default)]
    pub paths: BTreeMap<String, PathReport>,
    /// When the nodes' marks were last read after the attempt ended.
    pub nodes_read_ms: Option<Millis>,
    /// When the stager learned how the attempt ended.
    pub ended_ms: Option<Millis>,
    /// How the attempt ended.
    pub ending: Option<Ending>,
}

/// What becomes of the outputs and the scratch.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct StageOutRecord {
    /// Seconds for which the scratch is kept after the job ends.
    pub keep_s: u64,
    /// Whether the job set `keep=`, so that the scratch is kept even if every output is committed.
    pub keep_claimed: bool,
    /// Whether `$FOREBAY_OUT` was found empty after the attempt ended.
    #[serde(default)]
    pub drop_box_checked: bool,
    /// The round in which the job has ended without success. A retry begins another, and so accepts the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_round: Option<u32>,
    /// How many copies have been taken while the job ran.
    #[serde(default)]
    pub copies: u32,
    /// When the outputs were parked.
    pub parked_ms: Option<Millis>,
    /// When view and scratch may be removed.
    pub remove_at_ms: Option<Millis>,
    /// Total bytes in the view and bytes saved by compression, once the view has been removed.
    #[serde(default)]
    pub removed: Option<(u64, u64)>,
    /// Whether its kept scratch has been moved to a cold tier.
    #[serde(default)]
    pub eviction: Eviction,
}

/// What Slurm's job lists have shown since the stager last released the job.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub enum Release {
    /// The job has not been released.
    #[default]
    Never,
    /// No job list has arrived since the release.
    Unseen,
    /// One list showed the job held, but that list may predate the release.
    Doubted,
    /// A list showed the job released.
    Seen,
}

/// A node that attached an attempt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeRecord {
    /// The node's name.
    pub node: String,
    /// Whether its data is flushed.
    pub detached: bool,
}
