//! `forebay local`: this node's mount, through the node's client daemon.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_control::node::{DEFAULT_SOCKET, NodeReply, NodeRequest, NodeStatus};
use forebay_mount::node::{force_unmount, node_call};
use serde_json::json;

use crate::output::{Output, bytes};

#[derive(Subcommand)]
pub enum Command {
    /// Show this node's mount, the jobs that use it, and its caches.
    Status,
    /// Make everything durable that this node has written.
    Sync {
        /// The mount point [default: every Forebay mount of this node].
        mountpoint: Option<PathBuf>,
    },
    /// Hand a busy mount to a new client program. Jobs keep running.
    Restart {
        /// The mount point [default: every Forebay mount of this node].
        mountpoint: Option<PathBuf>,
        /// The new forebay-client [default: the path from which the running one was started].
        #[arg(long, value_name = "FILE")]
        program: Option<PathBuf>,
    },
    /// Flush and unmount.
    Umount {
        /// The mount point [default: this node's mount]. Any other mount needs --force or umount(8).
        mountpoint: Option<PathBuf>,
        /// Do not wait for the storage hosts. The client's guard keeps trying to store unflushed data for two hours.
        #[arg(long)]
        force: bool,
    },
}

/// Timeout for the daemon's reply.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for flushing dirty data.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(120);

pub fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    let socket = || -> anyhow::Result<PathBuf> {
        Ok(connection.site()?.map_or_else(|| DEFAULT_SOCKET.into(), |site| site.socket.node.clone()))
    };
    match command {
        Command::Status => match node_call(&socket()?, NodeRequest::Status, TIMEOUT)? {
            NodeReply::Status(status) => {
                output.print(&serde_json::to_value(&status)?, || text(&status));
                Ok(0)
            }
            other => anyhow::bail!("unexpected reply from the client daemon to Status: {other:?}"),
        },
        Command::Sync { mountpoint } => {
            let mountpoints = forebay_mount::umount::sync(mountpoint.as_deref())?;
            let names: Vec<String> = mountpoints.iter().map(|at| at.display().to_string()).collect();
            output.print(&json!({ "mountpoints": names }), || format!("{} flushed", names.join(", ")));
            Ok(0)
        }
        Command::Restart { mountpoint, program } => restart(mountpoint.as_deref(), program.as_deref(), output),
        Command::Umount { mountpoint, force } => {
            let mountpoint = if force {
                // A forced unmount must work even if the site configuration is broken.
                let of_site = || connection.site().ok().flatten().map(|site| site.node.mount);
                force_unmount(mountpoint.or_else(of_site).as_deref())?
            } else {
                unmount(&socket()?, mountpoint.as_deref())?
            };
            let text = || format!("{} unmounted", mountpoint.display());
            output.print_line(&json!({ "mountpoint": mountpoint, "forced": force }), text);
            Ok(0)
        }
    }
}

/// Restarts the clients. One that fails does not keep the others from being restarted.
fn restart(mountpoint: Option<&Path>, program: Option<&Path>, output: &Output) -> anyhow::Result<u8> {
    let (mut restarted, mut errors) = (Vec::new(), Vec::new());
    for result in forebay_mount::restart::restart(mountpoint, program)? {
        match result {
            Ok(mount) => restarted.push(mount),
            Err(error) => errors.push(error),
        }
    }
    if let Some(last) = errors.pop() {
        restarted.iter().for_each(|mount| output.warn(Some(format!("{} is restarted", mount.mountpoint))));
        errors.iter().for_each(|error| output.warn(Some(error.to_string())));
        return Err(last.into());
    }
    output.print(&json!({ "mounts": restarted }), || {
        let lines = restarted.iter().map(|it| {
            format!("{} is served by {} {}, after a pause of {} ms", it.mountpoint, it.program, it.version, it.pause_ms)
        });
        crate::output::join_lines(&lines.collect::<Vec<_>>())
    });
    Ok(0)
}

/// Asks the daemon to flush and unmount, and waits until it exits.
fn unmount(socket: &Path, wanted: Option<&Path>) -> anyhow::Result<PathBuf> {
    let NodeReply::Status(status) = node_call(socket, NodeRequest::Status, TIMEOUT)? else {
        anyhow::bail!("unexpected reply from the client daemon to Status");
    };
    if let Some(wanted) = wanted.filter(|wanted| *wanted != Path::new(&status.mountpoint)) {
        let (wanted, mountpoint) = (wanted.display(), &status.mountpoint);
        anyhow::bail!("this node's mount is {mountpoint}: unmount {wanted} with umount(8), or with --force");
    }
    match node_call(socket, NodeRequest::Unmount { force: false }, TIMEOUT)? {
        NodeReply::Unmounting => {}
        NodeReply::Failed(fault) => anyhow::bail!("{}: {}", fault.code, fault.text),
        other => anyhow::bail!("unexpected reply from the client daemon to Unmount: {other:?}"),
    }
    let until = Instant::now() + FLUSH_TIMEOUT;
    while Path::new(&format!("/proc/{}", status.pid)).exists() {
        if Instant::now() > until {
            anyhow::bail!("{} is still being flushed; --force discards the unflushed data", status.mountpoint);
        }
        // Poll, because the daemon is not a child process and its exit sends no notification.
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(status.mountpoint.into())
}

fn text(status: &NodeStatus) -> String {
    let jobs: Vec<String> = status.jobs.iter().map(ToString::to_string).collect();
    let mut lines = vec![
        format!("{} on {} (cluster {}, epoch {})", status.filesystem, status.mountpoint, status.cluster, status.epoch),
        match status.first_pid {
            first if first == 0 || first == status.pid => format!("client {}, pid {}", status.version, status.pid),
            first => format!("client {}, pid {} (took over after pid {first} died)", status.version, status.pid),
        },
        format!("jobs   {}", if jobs.is_empty() { "none".into() } else { jobs.join(", ") }),
        format!("dirty  {}, {} operations not sent", bytes(status.dirty_bytes), status.operations_not_sent),
    ];
    if status.guard_missing {
        lines.push("NO GUARD: a killed client would lose the mount and its unsynced work; see the client's log".into());
    }
    if let Some(cache) = status.read_cache {
        let read = cache.hit_bytes + cache.miss_bytes;
        let share = (u128::from(cache.hit_bytes) * 100).checked_div(u128::from(read)).unwrap_or(0);
        let (used, capacity) = (bytes(cache.used_bytes), bytes(cache.capacity_bytes));
        lines.push(format!("cache  {used} of {capacity} used; {share} % of {} read were hits", bytes(read)));
    }
    if let Some(copies) = status.passthrough {
        let (used, capacity) = (bytes(copies.used_bytes), bytes(copies.capacity_bytes));
        lines.push(format!("passthrough  {} files, {used} of {capacity}; opened {} times", copies.files, copies.opens));
    }
    if let Some(datasets) = &status.dataset_mount {
        let (at, index) = (&datasets.mountpoint, bytes(datasets.index_bytes));
        lines.push(format!("datasets  on {at}; {} FUSE requests, index {index}", datasets.requests));
    }
    lines.extend(status.paths.lines(bytes));
    if !status.unreachable_hosts.is_empty() {
        lines.push(format!("unreachable hosts: {}", status.unreachable_hosts.join(", ")));
    }
    crate::output::join_lines(&lines)
}
