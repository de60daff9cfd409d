//! The daemons' CPU time, memory and disk writes, read from `/proc`.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, io};

use nix::time::ClockId;
use nix::unistd::Pid;

use super::place::Place;
use crate::error::{Context, LabError};
use crate::node::Node;

/// Clock ticks per second in `/proc/<pid>/stat`. Linux reports the same value on all architectures.
const TICKS: f64 = 100.0;

/// One process's cumulative usage and current memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Process {
    /// User and system CPU time.
    pub cpu_seconds: f64,
    /// Resident memory.
    pub rss_bytes: f64,
    /// Peak resident memory.
    pub peak_bytes: f64,
    /// Bytes it caused to be written to disk.
    pub written_bytes: f64,
}

/// A snapshot of the usage of a filesystem's daemons.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The server processes, by PID.
    pub servers: BTreeMap<u32, Process>,
    /// The daemons of the mounted clients, by PID.
    pub clients: BTreeMap<u32, Process>,
}

/// The processor time of some processes. `/proc` counts it only in ticks of 10 ms.
pub struct Clocks(Vec<ClockId>);

impl Clocks {
    pub fn of(pids: impl Iterator<Item = u32>) -> Result<Self, LabError> {
        let clocks: Result<_, _> =
            pids.map(|pid| ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed()))).collect();
        clocks.map(Self).context(|| "find the daemons' clocks".to_owned())
    }

    pub fn seconds(&self) -> io::Result<f64> {
        Ok(self.0.iter().map(|clock| clock.now().map(Duration::from)).sum::<Result<Duration, _>>()?.as_secs_f64())
    }
}

/// Returns the busy ticks and the total ticks of all CPUs since boot.
pub fn machine_ticks() -> Result<(f64, f64), LabError> {
    let stat = fs::read_to_string("/proc/stat").context(|| "read /proc/stat".to_owned())?;
    // user, nice, system, idle, iowait, irq, softirq, steal
    let ticks: Vec<f64> = stat.split_whitespace().skip(1).take(8).filter_map(|ticks| ticks.parse().ok()).collect();
    let all: f64 = ticks.iter().sum();
    Ok((all - ticks.iter().skip(3).take(2).sum::<f64>(), all))
}

/// The usage between two snapshots.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UsageDelta {
    /// CPU time of the servers.
    pub server_cpu_seconds: f64,
    /// CPU time of the clients.
    pub client_cpu_seconds: f64,
    /// Bytes that servers and clients caused to be written to disk.
    pub written_bytes: f64,
}

impl Usage {
    /// Takes a snapshot of a filesystem's daemons.
    pub fn of(place: &dyn Place) -> Result<Self, LabError> {
        let mut usage = Usage::default();
        for node in place.servers() {
            usage.servers.extend(processes(node)?.into_iter().map(|pid| (pid, look(pid))));
        }
        for node in place.clients() {
            usage.clients.extend(running(node, place.programs())?.into_iter().map(|pid| (pid, look(pid))));
        }
        Ok(usage)
    }

    /// Resident memory of the servers, and of the clients, in bytes.
    pub fn resident(&self) -> (f64, f64) {
        let sum = |daemons: &BTreeMap<u32, Process>| daemons.values().map(|daemon| daemon.rss_bytes).sum();
        (sum(&self.servers), sum(&self.clients))
    }

    /// The usage since an earlier snapshot. A process that started after that snapshot counts in full.
    pub fn since(&self, before: &Usage) -> UsageDelta {
        let spent = |what: fn(&Process) -> f64, now: &BTreeMap<u32, Process>, then: &BTreeMap<u32, Process>| {
            now.iter().map(|(pid, process)| what(process) - then.get(pid).map_or(0.0, what)).sum::<f64>()
        };
        UsageDelta {
            server_cpu_seconds: spent(|process| process.cpu_seconds, &self.servers, &before.servers),
            client_cpu_seconds: spent(|process| process.cpu_seconds, &self.clients, &before.clients),
            written_bytes: spent(|process| process.written_bytes, &self.servers, &before.servers)
                + spent(|process| process.written_bytes, &self.clients, &before.clients),
        }
    }
}

/// Processes of a node that run one of these programs.
pub fn running(node: &Node, programs: &[&str]) -> Result<Vec<u32>, LabError> {
    let mut pids = processes(node)?;
    pids.retain(|pid| programs.contains(&program(*pid).as_str()));
    Ok(pids)
}

/// All processes of a node except its init process, which belongs to the lab.
fn processes(node: &Node) -> Result<Vec<u32>, LabError> {
    let root = node.root()?;
    let first = root.parent().and_then(|dir| dir.file_name()?.to_str()?.parse::<u32>().ok());
    let file = root.with_file_name("ns/pid");
    let space = fs::read_link(&file).context(|| format!("read {}", file.display()))?;
    let entries = fs::read_dir("/proc").context(|| "list /proc".to_owned())?;
    let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let inside = |pid: &u32| fs::read_link(format!("/proc/{pid}/ns/pid")).is_ok_and(|link| link == space);
    Ok(pids.filter(|pid| Some(*pid) != first).filter(inside).collect())
}

/// A process's program name, from `comm`, because some daemons overwrite their command line.
fn program(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim_end().to_owned()
}

/// Reads a process's usage. Returns zeros if it has just exited.
pub fn look(pid: u32) -> Process {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let status = read("status");
    Process {
        cpu_seconds: cpu_seconds(&read("stat")).unwrap_or(0.0),
        rss_bytes: field(&status, "VmRSS").unwrap_or(0.0) * 1024.0,
        peak_bytes: field(&status, "VmHWM").unwrap_or(0.0) * 1024.0,
        written_bytes: field(&read("io"), "write_bytes").unwrap_or(0.0),
    }
}

/// Parses the CPU time from the contents of `/proc/<pid>/stat`.
fn cpu_seconds(stat: &str) -> Option<f64> {
    // The name of a program may hold spaces and parentheses.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |place: usize| fields.get(place)?.parse::<f64>().ok();
    Some((ticks(11)? + ticks(12)?) / TICKS)
}

/// Parses the number on the line that starts with `name:`.
fn field(text: &str, name: &str) -> Option<f64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
#[path = "usage_tests.rs"]
mod tests;
