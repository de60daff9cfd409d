//! Finds the Slurm job of a process in `/proc`.
//!
//! Reading `cgroup` or `environ` takes kernel locks that a process can hold while it waits for this mount, in a page
//! fault or in `execve`. So a request never calls [`job_of`]. Reading `status` takes no such lock.

use std::fs::File;
use std::io::Read;

/// Most bytes of an environment that are searched.
const ENVIRONMENT_BYTES: u64 = 1 << 20;

fn read(pid: u32, name: &str, most_bytes: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4096);
    // A process that has exited reads as empty.
    let _ = File::open(format!("/proc/{pid}/{name}")).and_then(|file| file.take(most_bytes).read_to_end(&mut bytes));
    bytes
}

fn status_field(pid: u32, name: &str) -> Option<u32> {
    let status = read(pid, "status", 512);
    String::from_utf8_lossy(&status).lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
}

/// The parent of a thread's process.
pub(crate) fn parent_of(pid: u32) -> Option<u32> {
    status_field(pid, "PPid:")
}

/// The process group of a thread; `None` if it has exited. Unlike a read of `/proc`, this costs almost nothing.
pub(super) fn group_of(pid: u32) -> Option<u32> {
    let thread = nix::unistd::Pid::from_raw(i32::try_from(pid).ok().filter(|pid| *pid > 0)?);
    nix::unistd::getpgid(Some(thread)).ok().map(|group| group.as_raw().cast_unsigned())
}

/// The process to which a thread belongs.
pub(crate) fn process_of(pid: u32) -> u32 {
    status_field(pid, "Tgid:").unwrap_or(pid)
}

/// The job that a thread's cgroup names. Like [`job_of_process`], it can block.
pub(crate) fn job_of_cgroup(pid: u32) -> Option<u32> {
    job_in_cgroups(&String::from_utf8_lossy(&read(pid, "cgroup", 1 << 16)))
}

/// Returns the job of a thread by its cgroup, or else by its environment. If it has exited, returns that of `parent`.
pub(super) fn job_of(pid: u32, parent: Option<u32>) -> Option<u32> {
    if let Some(job) = job_of_cgroup(pid) {
        return Some(job);
    }
    let environment = read(pid, "environ", ENVIRONMENT_BYTES);
    if environment.is_empty() { job_of(parent?, None) } else { job_in_environment(&environment) }
}

/// [`job_of`] for a process that may be exiting. It can block, so a request needs a thread and a timeout for it.
pub(crate) fn job_of_process(pid: u32) -> Option<u32> {
    job_of(pid, parent_of(pid))
}

/// Parses `/proc/PID/cgroup`, of version 1 or 2. The outermost job counts, because a job may create cgroups in its own.
fn job_in_cgroups(cgroups: &str) -> Option<u32> {
    cgroups.lines().find_map(|line| {
        let mut inside_slurm = line.splitn(3, ':').nth(2)?.split('/').skip_while(|part| !part.contains("slurm"));
        inside_slurm.find_map(|part| job_id(part.strip_prefix("job_")?))
    })
}

fn job_in_environment(environment: &[u8]) -> Option<u32> {
    let value = environment.split(|byte| *byte == 0).find_map(|variable| variable.strip_prefix(b"SLURM_JOB_ID="))?;
    job_id(std::str::from_utf8(value).ok()?)
}

fn job_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|job| *job != 0)
}

#[cfg(test)]
#[path = "jobs_tests.rs"]
mod tests;
