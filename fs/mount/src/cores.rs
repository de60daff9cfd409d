//! The mount option `cores=`: the cores on which the threads that read FUSE requests poll.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_fuse::transport::{Classic, Device};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

use crate::MountError;

/// How long the threads poll after the last request.
const IDLE: Duration = Duration::from_millis(10);

/// Parses a list such as `2-5:8` into distinct cores, in ascending order. A comma would end the option.
pub(crate) fn parse(list: &str) -> Result<Vec<usize>, String> {
    let number = |text: &str| text.parse::<usize>().ok().filter(|core| *core < CpuSet::count());
    let mut cores = BTreeSet::new();
    for part in list.split(':') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let Some((first, last)) = number(first).zip(number(last)).filter(|(first, last)| first <= last) else {
            return Err(format!(
                "has '{part}', which is not a core below {} or a rising range of them: write a list as in cores=2-5:8",
                CpuSet::count()
            ));
        };
        cores.extend(first..=last);
    }
    Ok(cores.into_iter().collect())
}

/// Checks that this process may run on all of `cores`.
pub(crate) fn check(cores: &[usize]) -> Result<(), MountError> {
    if cores.is_empty() {
        return Ok(());
    }
    let allowed = sched_getaffinity(Pid::from_raw(0))
        .map_err(|errno| MountError::Start { what: "the threads for cores=".into(), source: errno.into() })?;
    let Some(core) = cores.iter().find(|core| allowed.is_set(**core) != Ok(true)) else { return Ok(()) };
    let reason = format!(
        "names core {core}, which is offline or outside this process's CPU affinity: choose cores that \
         'grep Cpus_allowed_list /proc/self/status' shows where you mount, or widen the affinity or cpuset"
    );
    Err(MountError::Option { option: "cores".into(), reason })
}

/// The transport of a mounted device, which polls if there are `cores`.
pub(crate) fn transport(device: Device, cores: &[usize]) -> Classic {
    Classic::polling(device, cores, IDLE)
}

#[cfg(test)]
#[path = "cores_tests.rs"]
mod tests;
