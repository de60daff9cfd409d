//! How Slurm ranks and preempts jobs. A held job has the priority 0, so its partition and its QOS stand in for that.

use std::collections::BTreeMap;

use crate::core::{Core, SlurmJob};

/// A partition or a QOS.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Class {
    priority: u32,
    /// Whether a preempted job leaves its nodes. A suspended one would write again.
    ends_when_preempted: bool,
    /// The QOS whose jobs it preempts.
    preempts: Vec<String>,
}

/// The settings of Slurm that decide which job gets space first.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Priorities {
    preempt_type: String,
    partitions: BTreeMap<String, Class>,
    qos: BTreeMap<String, Class>,
}

impl Priorities {
    /// Reads the output of `scontrol show config`, of `scontrol -o show partition`, and of `sacctmgr -nP show qos` with
    /// the format `Name,Priority,Preempt,PreemptMode`.
    #[must_use]
    pub fn parse(config: &str, partitions: &str, qos: &str) -> Self {
        let setting = |name: &str| {
            config
                .lines()
                .find_map(|line| Some(line.split_once('=').filter(|(key, _)| key.trim() == name)?.1.trim()))
                .unwrap_or_default()
        };
        let ends = |mode: &str| {
            let mode = if mode == "cluster" { setting("PreemptMode") } else { mode }.to_lowercase();
            mode.contains("requeue") || mode.contains("cancel")
        };
        let partition = |line: &str| {
            let field = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name));
            let class = Class {
                priority: field("PriorityTier=")?.parse().ok()?,
                ends_when_preempted: ends(field("PreemptMode=")?),
                preempts: Vec::new(),
            };
            Some((field("PartitionName=")?.to_owned(), class))
        };
        let one_qos = |line: &str| {
            let [name, priority, preempts, mode] = line.split('|').collect::<Vec<_>>()[..] else { return None };
            let priority =
                priority.parse().ok().filter(|_| !matches!(setting("PriorityWeightQOS"), "" | "0")).unwrap_or(0);
            Some((
                name.to_owned(),
                Class {
                    priority,
                    ends_when_preempted: ends(mode),
                    preempts: preempts.split_terminator(',').map(str::to_owned).collect(),
                },
            ))
        };
        Self {
            preempt_type: setting("PreemptType").into(),
            partitions: partitions.lines().filter_map(partition).collect(),
            qos: qos.lines().filter_map(one_qos).collect(),
        }
    }

    fn tier(&self, job: &SlurmJob) -> u32 {
        job.partition.split(',').filter_map(|name| self.partitions.get(name)).map(|it| it.priority).max().unwrap_or(0)
    }

    /// Orders jobs as Slurm's scheduler does: those that preempt first, then by the partition's tier, then by the QOS.
    pub(in crate::core) fn urgency(&self, job: &SlurmJob) -> (usize, u32, u32) {
        let qos = self.qos.get(&job.qos);
        (
            qos.filter(|_| self.preempt_type == "preempt/qos").map_or(0, |it| it.preempts.len()),
            self.tier(job),
            qos.map_or(0, |it| it.priority),
        )
    }

    /// Whether Slurm may end the running job `victim` in favour of `job`.
    pub(in crate::core) fn preempts(&self, job: &SlurmJob, victim: &SlurmJob) -> bool {
        let ends = |class: Option<&Class>| class.is_some_and(|it| it.ends_when_preempted);
        match self.preempt_type.as_str() {
            "preempt/partition_prio" => {
                self.tier(job) > self.tier(victim) && ends(self.partitions.get(&victim.partition))
            }
            "preempt/qos" => {
                self.qos.get(&job.qos).is_some_and(|it| it.preempts.contains(&victim.qos))
                    && ends(self.qos.get(&victim.qos))
            }
            _ => false,
        }
    }
}

impl Core {
    /// Tells the core how Slurm ranks and preempts jobs.
    pub fn set_priorities(&mut self, priorities: Priorities) {
        self.policy.priorities = priorities;
    }
}
