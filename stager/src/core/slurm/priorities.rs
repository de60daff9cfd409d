//! How Slurm ranks and preempts jobs. A held job has the priority 0, so its partition and its QOS stand in for that.
//!
//! The rules for preemption are those of Slurm's `src/interfaces/preempt.c` and its two plugins. Where one needs what the
//! stager cannot see, no job is preempted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use forebay_hook::hostlist;

use crate::core::ids::Millis;
use crate::core::{Core, SlurmJob};

/// A partition or a QOS.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Class {
    priority: u32,
    /// Whether a preempted job leaves its nodes. A suspended one would write again.
    ends_when_preempted: bool,
    /// Whether its jobs preempt only those with a lower priority, which a held job does not show.
    compares_priorities: bool,
    grace_ms: Millis,
    /// The QOS whose jobs it preempts.
    preempts: Vec<String>,
    /// For how long the jobs of a QOS run before they may be preempted.
    exempt_ms: Option<Millis>,
    /// Whether a QOS goes before that of the partition.
    overrides_partition: bool,
    /// A partition's QOS.
    qos: String,
    /// A partition's nodes.
    nodes: Arc<BTreeSet<String>>,
}

/// The settings of Slurm that decide which job gets space first.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Priorities {
    /// Empty if preemption is off.
    preempt_type: String,
    exempt_ms: Option<Millis>,
    /// Jobs with a higher priority are not preempted.
    min_exempt_priority: Option<u64>,
    /// Whether a preempted job gets the signal of its `--signal`, which Slurm does not show.
    sends_user_signal: bool,
    partitions: BTreeMap<String, Class>,
    qos: BTreeMap<String, Class>,
}

/// Parses `[DAYS-]HOURS:MINUTES:SECONDS`, or seconds.
fn millis(time: &str) -> Option<Millis> {
    let (days, rest) = time.split_once('-').unwrap_or(("0", time));
    let seconds =
        rest.split(':').try_fold(0, |sum: u64, part| Some(sum * 60 + u64::from(part.parse::<u32>().ok()?)))?;
    Some((u64::from(days.parse::<u32>().ok()?) * 86_400 + seconds) * 1000)
}

impl Priorities {
    /// The fields of a QOS, for `sacctmgr`.
    pub const QOS_FORMAT: &str = "format=Name,Priority,Preempt,PreemptMode,GraceTime,PreemptExemptTime,Flags";

    /// Reads the output of `scontrol show config`, of `scontrol -o show partition`, and of `sacctmgr -nP show qos` with
    /// [`Self::QOS_FORMAT`].
    pub fn parse(config: &str, partitions: &str, qos: &str) -> Self {
        let setting = |name: &str| {
            config
                .lines()
                .find_map(|line| Some(line.split_once('=').filter(|(key, _)| key.trim() == name)?.1.trim()))
                .unwrap_or_default()
        };
        let cluster_mode = setting("PreemptMode").to_lowercase();
        let with_mode = |mode: &str| {
            let mode = if mode == "cluster" { cluster_mode.clone() } else { mode.to_lowercase() };
            Class {
                ends_when_preempted: mode.contains("requeue") || mode.contains("cancel"),
                compares_priorities: mode.contains("priority") || cluster_mode.contains("priority"),
                ..Class::default()
            }
        };
        let partition = |line: &str| {
            let field = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name));
            let nodes = field("Nodes=").and_then(|nodes| hostlist::expand(nodes).ok());
            let class = Class {
                priority: field("PriorityTier=")?.parse().ok()?,
                grace_ms: field("GraceTime=").and_then(millis).unwrap_or(0),
                qos: field("QoS=").unwrap_or_default().into(),
                nodes: Arc::new(nodes.into_iter().flatten().collect()),
                ..with_mode(field("PreemptMode=")?)
            };
            Some((field("PartitionName=")?.to_owned(), class))
        };
        let one_qos = |line: &str| {
            let [name, priority, preempts, mode, grace, exempt, flags] = line.split('|').collect::<Vec<_>>()[..] else {
                return None;
            };
            let is_weighted = !matches!(setting("PriorityWeightQOS"), "" | "0");
            let class = Class {
                priority: priority.parse().ok().filter(|_| is_weighted).unwrap_or(0),
                grace_ms: millis(grace).unwrap_or(0),
                preempts: preempts.split_terminator(',').filter(|it| *it != name).map(str::to_owned).collect(),
                exempt_ms: millis(exempt),
                overrides_partition: flags.contains("OverPartQOS"),
                ..with_mode(mode)
            };
            Some((name.to_owned(), class))
        };
        // Slurm 22.05 has the signal's option in the second setting.
        let parameters = [setting("PreemptParameters"), setting("SlurmctldParameters")].join(",").to_lowercase();
        Self {
            preempt_type: if cluster_mode == "off" { "" } else { setting("PreemptType") }.into(),
            exempt_ms: millis(setting("PreemptExemptTime")),
            min_exempt_priority: parameters
                .split(',')
                .find_map(|it| Some(it.strip_prefix("min_exempt_priority=")?.parse().unwrap_or(0))),
            sends_user_signal: parameters.contains("send_user_signal"),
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

    /// The partitions in which `job` may preempt jobs like `victim`, and the class that says how.
    fn against(&self, job: &SlurmJob, victim: &SlurmJob) -> Option<(Vec<&Class>, &Class)> {
        let mut partitions: Vec<_> = job.partition.split(',').filter_map(|name| self.partitions.get(name)).collect();
        let class = match self.preempt_type.as_str() {
            "preempt/partition_prio" => {
                partitions.retain(|it| it.priority > self.tier(victim) && !it.compares_priorities);
                self.partitions.get(&victim.partition)?
            }
            "preempt/qos" => {
                self.qos.get(&job.qos).filter(|it| it.preempts.contains(&victim.qos) && !it.compares_priorities)?;
                self.qos.get(&victim.qos)?
            }
            _ => return None,
        };
        (class.ends_when_preempted && !partitions.is_empty()).then_some((partitions, class))
    }

    /// Whether `job` goes before the pending job `other`, because it preempts jobs of that kind.
    pub(in crate::core) fn outranks(&self, job: &SlurmJob, other: &SlurmJob) -> bool {
        self.against(job, other).is_some()
    }

    fn exempt_ms(&self, job: &SlurmJob) -> Millis {
        let own = self.qos.get(&job.qos);
        let of_partition = self.partitions.get(&job.partition).and_then(|it| self.qos.get(&it.qos));
        let order =
            if own.is_some_and(|it| it.overrides_partition) { [own, of_partition] } else { [of_partition, own] };
        order.into_iter().flatten().find_map(|it| it.exempt_ms).or(self.exempt_ms).unwrap_or(0)
    }

    /// If Slurm may end `victim`, which has run for `ran_ms`, in favour of `job`: the grace time that it would get.
    pub(in crate::core) fn preempts(&self, job: &SlurmJob, victim: &SlurmJob, ran_ms: Millis) -> Option<Millis> {
        let (partitions, class) = self.against(job, victim).filter(|_| !self.sends_user_signal)?;
        let is_above = |limit| victim.priority.is_none_or(|priority| priority > limit);
        if ran_ms < self.exempt_ms(victim) || self.min_exempt_priority.is_some_and(is_above) {
            return None;
        }
        let nodes = hostlist::expand(&victim.nodes).ok()?;
        partitions.iter().any(|it| nodes.iter().any(|node| it.nodes.contains(node))).then_some(class.grace_ms)
    }
}

impl Core {
    /// Tells the core how Slurm ranks and preempts jobs.
    pub fn set_priorities(&mut self, priorities: Priorities) {
        self.policy.priorities = priorities;
    }
}

#[cfg(test)]
#[path = "priorities_tests.rs"]
mod tests;
