//! A Slurm job, reduced to the fields that staging needs.

use serde::{Deserialize, Serialize};

/// One entry of Slurm's job list.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SlurmJob {
    /// Slurm's job id.
    pub job: u32,
    /// Submit time, in seconds since 1970-01-01 UTC; a requeue changes it.
    pub submit_s: u64,
    /// The requeue count, which is the attempt number, counted from 0.
    pub restart: u32,
    /// The id of the job array that this task belongs to.
    pub array_job: Option<u32>,
    /// The task's index in the array.
    pub array_task: Option<u32>,
    /// For an array's shared entry: the tasks that have no entry of their own yet, as in `0-9%2`. Otherwise empty.
    pub array_pending: String,
    /// For a component of a heterogeneous job other than the first: the leader's id.
    pub het_leader: Option<u32>,
    pub state: SlurmState,
    /// For a completing job: its final state, if Slurm's list shows it.
    #[serde(default)]
    pub ends_as: Option<SlurmState>,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// The user's name; empty if Slurm does not report it.
    pub user: String,
    /// Job name.
    pub name: String,
    /// Working directory.
    pub work_dir: String,
    pub admin_comment: String,
    /// The job's own comment, if it ends with a note of its user's hold or release.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// Whether Slurm shows `STAGE_OUT`, which hides how the job ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stages_out: bool,
    /// Whether the job has a batch script.
    pub batch: bool,
    /// Whether the job is held, that is, its priority is zero.
    pub held: bool,
    /// The nodes it has or had, as a host list; empty until nodes are allocated.
    pub nodes: String,
    /// Slurm's reason why the job is pending.
    pub reason: String,
    /// Its remaining dependencies, as in `afterok:7(unfulfilled)`.
    #[serde(default)]
    pub dependency: String,
    /// Its nice value; a job with a lower one starts first.
    #[serde(default)]
    pub nice: i64,
    /// For a pending job: its begin time, or when the scheduler expects to start it.
    #[serde(skip)]
    pub start_s: Option<u64>,
    /// For a running job: its priority. That of a pending one keeps changing.
    #[serde(skip)]
    pub priority: Option<u64>,
    /// Its partitions, separated by commas.
    #[serde(default)]
    pub partition: String,
    /// Its quality of service.
    #[serde(default)]
    pub qos: String,
}

/// Returns the job ids in one term of a dependency, such as `afterok:7_*(unfulfilled)`.
fn ids_of(term: &str) -> impl Iterator<Item = u32> {
    term.split(':').skip(1).filter_map(|text| text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
}

impl SlurmJob {
    /// The state that Slurm shows while its burst buffer plugin stages out.
    pub const STAGE_OUT: &str = "STAGE_OUT";

    /// Whether a dependency keeps it from starting.
    pub fn awaits_dependency(&self) -> bool {
        self.dependency.contains("(unfulfilled)") || self.dependency.contains("(failed)")
    }

    /// Returns the ids of the jobs and arrays that it depends on.
    pub fn parents(&self) -> impl Iterator<Item = u32> {
        self.dependency.split([',', '?']).flat_map(ids_of)
    }

    /// Returns those of [`Self::parents`] that must succeed.
    pub fn ok_parents(&self) -> impl Iterator<Item = u32> {
        let needs_success = |term: &&str| term.starts_with("afterok:") || term.starts_with("aftercorr:");
        self.dependency.split([',', '?']).filter(needs_success).flat_map(ids_of)
    }

    /// Returns the id and submit time of its array.
    pub(crate) fn array_key(&self) -> Option<(u32, u64)> {
        self.array_job.map(|array| (array, self.submit_s))
    }

    /// Whether it has a hold that the stager must not lift: `scontrol hold` by an operator, `scontrol requeuehold`, or
    /// Slurm's own after too many requeues. The stager's holds are all `JobHeldUser`.
    pub fn held_by_admin(&self) -> bool {
        let has_reason = |reasons: [&str; 2]| reasons.iter().any(|reason| self.reason.starts_with(reason));
        // Slurm lets the job's user lift the hold of `scontrol requeuehold`.
        let is_requeued = has_reason(["job requeued in", "job_requeued_in"]) && !self.released_by_user();
        self.held && (is_requeued || has_reason(["JobHeldAdmin", "JobHoldMaxRequeue"]))
    }

    /// Whether the attempt is completing or has ended.
    pub fn leaves_its_nodes(&self) -> bool {
        self.state == SlurmState::Completing || self.state.ending().is_some()
    }
}

/// The job states that staging distinguishes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum SlurmState {
    /// Waiting in the queue.
    #[default]
    Pending,
    /// Has nodes that are being prepared.
    Configuring,
    /// Running on its nodes.
    Running,
    /// Suspended or stopped: has its nodes.
    Suspended,
    /// Has ended, but not on all nodes yet; the state does not show how it ended.
    Completing,
    /// Ended with exit code 0.
    Completed,
    /// Ended with another exit code, or was killed for memory.
    Failed,
    /// A node failed.
    NodeFail,
    /// Exceeded its time limit or deadline.
    Timeout,
    /// Cancelled.
    Cancelled,
    /// Preempted, and not requeued.
    Preempted,
}

impl SlurmState {
    /// Parses one of Slurm's state names; `None` if it is unknown.
    pub fn from_word(word: &str) -> Option<Self> {
        Some(match word {
            "PENDING" | "REQUEUED" | "REQUEUE_FED" | "REQUEUE_HOLD" | "SPECIAL_EXIT" | "RESV_DEL_HOLD"
            | "EXPEDITING" => Self::Pending,
            "CONFIGURING" | "POWER_UP_NODE" => Self::Configuring,
            "RUNNING" | "RESIZING" | "SIGNALING" => Self::Running,
            "SUSPENDED" | "STOPPED" => Self::Suspended,
            "COMPLETING" | "STAGE_OUT" => Self::Completing,
            "COMPLETED" => Self::Completed,
            "FAILED" | "OUT_OF_MEMORY" | "LAUNCH_FAILED" | "RECONFIG_FAIL" => Self::Failed,
            "NODE_FAIL" | "BOOT_FAIL" => Self::NodeFail,
            "TIMEOUT" | "DEADLINE" => Self::Timeout,
            "CANCELLED" | "REVOKED" => Self::Cancelled,
            "PREEMPTED" => Self::Preempted,
            _ => return None,
        })
    }

    /// Returns Slurm's name for the state.
    pub fn word(self) -> &'static str {
        match self {
            Self::Pending => "PENDING",
            Self::Configuring => "CONFIGURING",
            Self::Running => "RUNNING",
            Self::Suspended => "SUSPENDED",
            Self::Completing => "COMPLETING",
            Self::Completed => "COMPLETED",
            Self::Failed => "FAILED",
            Self::NodeFail => "NODE_FAIL",
            Self::Timeout => "TIMEOUT",
            Self::Cancelled => "CANCELLED",
            Self::Preempted => "PREEMPTED",
        }
    }

    /// Returns how the job ended, or `None` if it has not ended.
    pub fn ending(self) -> Option<Ending> {
        match self {
            Self::Completed => Some(Ending::Success),
            Self::Failed | Self::NodeFail | Self::Preempted => Some(Ending::Fail),
            Self::Timeout => Some(Ending::Timeout),
            Self::Cancelled => Some(Ending::Cancelled),
            _ => None,
        }
    }

    /// Whether it holds nodes now.
    pub fn on_nodes(self) -> bool {
        matches!(self, Self::Configuring | Self::Running | Self::Suspended | Self::Completing)
    }
}

/// How an attempt of a job ended.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Ending {
    /// Exit code 0.
    Success,
    /// Another exit code, or a node failed.
    Fail,
    /// The job exceeded its time limit.
    Timeout,
    /// Cancelled after it had nodes.
    Cancelled,
    /// Requeued or preempted: another attempt follows.
    Requeue,
    /// Slurm no longer knows. This is never treated as success.
    Unknown,
}
