//! `forebayd`: the daemon of a storage host.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use forebay_direct::Sizing;
use forebay_net::metrics::MetricsListener;
use forebay_net::{ClusterKey, RdmaMode};
use forebay_types::limits;

use crate::{DriveSpec, Host, HostConfig, HostMemory};

/// The pause between attempts to start again after the metadata disk was full.
const RESTART_PAUSE: Duration = Duration::from_secs(5);

/// A storage host of a Forebay cluster: drives, metadata shards and object-store movers.
///
/// Exit codes: 0 stopped by SIGTERM or SIGINT; 1 could not start, see standard error; 2 invalid usage. If one drive is
/// unusable, the others are still served.
#[derive(Parser)]
#[command(name = "forebayd", version = forebay_program::version(), max_term_width = 100)]
pub struct Arguments {
    /// Directory for metadata and the host's identity. Each forebayd needs its own.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Address and port to listen at.
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:7440")]
    listen: SocketAddr,
    /// The host's name, unique in its cluster [default: the machine's host name].
    #[arg(long)]
    name: Option<String>,
    /// File with the cluster's key (made by 'forebay cluster keygen').
    #[arg(long, value_name = "FILE", default_value = "/etc/forebay/cluster.key", overrides_with = "key")]
    key: PathBuf,
    /// File with the master key or its key service. Only encrypted filesystems need it.
    #[arg(long, value_name = "FILE", default_value = crate::master_key::DEFAULT_PATH)]
    master_key: PathBuf,
    /// A drive: PATH:SIZE for a file, such as /data/d1:64GiB, or a block device. Repeat for each drive.
    #[arg(long = "drive", value_name = "PATH[:SIZE]")]
    drives: Vec<DriveSpec>,
    /// Split directories with more entries than this across metadata shards, or never. Each shard goes by its leader's value.
    #[arg(long, value_name = "NAMES", default_value_t = limits::NAMES_PER_DIRECTORY_PART, value_parser = names_or_never)]
    split_above: u64,
    /// Tell the drives which space has become free (TRIM). They must be block devices.
    #[arg(long)]
    trim: bool,
    /// Leases that each metadata shard grants before it revokes the oldest [default: one per 16 KiB of memory].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1000..))]
    max_leases: Option<u32>,
    /// Threads that log and apply metadata changes [default: one per four cores].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=64))]
    metadata_threads: Option<u16>,
    /// Move chunks over RDMA: auto (where it works, else TCP), off, or require (do not start without it).
    #[arg(long, value_name = "MODE", default_value_t = RdmaMode::Auto)]
    rdma: RdmaMode,
    /// Offer RDMA on this network interface; can be repeated [default: all with at least half the speed of the fastest].
    #[arg(long = "rdma-interface", value_name = "NAME", value_delimiter = ',')]
    rdma_interfaces: Vec<String>,
    /// Serve Prometheus metrics at this address, without authentication [default: off].
    #[arg(long, value_name = "IP:PORT", overrides_with = "metrics")]
    metrics: Option<SocketAddr>,
}

impl Arguments {
    /// The file that describes the host's last panic.
    pub fn panic_record(&self) -> PathBuf {
        self.dir.join(crate::PANIC_RECORD)
    }
}

fn names_or_never(text: &str) -> Result<u64, String> {
    match text {
        "never" => Ok(u64::MAX),
        text => match text.parse() {
            Ok(0) | Err(_) => Err("expected a number of entries above 0, or never".into()),
            Ok(names) => Ok(names),
        },
    }
}

/// Serves until a signal stops the host.
pub fn run(arguments: Arguments) -> anyhow::Result<()> {
    forebay_direct::keep_freed_memory();
    let name = match arguments.name {
        Some(name) => name,
        None => host_name().context("the machine's host name cannot be read: give --name")?,
    };
    let key = ClusterKey::watch(&arguments.key)?;
    key.need_cluster_key(&arguments.key)?;
    let sizing = Sizing::of_this_machine();
    let config = HostConfig {
        dir: arguments.dir,
        name,
        listen: arguments.listen,
        key,
        master_key: arguments.master_key,
        drives: arguments.drives,
        trim: arguments.trim,
        most_leases: arguments.max_leases.map_or(sizing.leases_per_shard, |count| count as usize),
        metadata_threads: arguments.metadata_threads.map_or(sizing.metadata_threads, usize::from),
        split_above: arguments.split_above,
        memory: HostMemory::of(&sizing),
    };
    // Use half of the cores, because metadata and each drive have their own threads. Idle workers are woken to look for
    // work, and with few cores that costs more than the work itself.
    let workers = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
    let mut has_run = false;
    loop {
        // Dropping the runtime ends every task, and so closes the store.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
        match runtime.context("no runtime")?.block_on(serve(
            &config,
            (arguments.rdma, &arguments.rdma_interfaces),
            arguments.metrics,
            has_run,
        ))? {
            Ending::Stopped => return Ok(()),
            Ending::Restart => has_run = true,
            Ending::Damaged => {}
        }
    }
}

/// Why a host has ended.
enum Ending {
    Stopped,
    /// Its metadata store has failed, and RocksDB accepts no writes until it is opened again.
    Restart,
    /// It could not start with its metadata store, which the next start tries to replace.
    Damaged,
}

fn host_name() -> std::io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/hostname")?.trim().to_string())
}

async fn serve(
    config: &HostConfig,
    (rdma, interfaces): (RdmaMode, &[String]),
    metrics: Option<SocketAddr>,
    has_run: bool,
) -> anyhow::Result<Ending> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut stopped = std::pin::pin!(async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    });
    crate::replace_if_needed(config).await;
    let host = match Host::start_with_rdma(config.clone(), rdma, interfaces).await {
        Err(error) if crate::host::new_store::mark_if_damaged(&config.dir, &error) => {
            tracing::warn!(%error, "the metadata store is damaged: restarting");
            return Ok(Ending::Damaged);
        }
        Err(error) if has_run => {
            tracing::error!(%error, "cannot start again, will retry");
            return Ok(tokio::time::timeout(RESTART_PAUSE, stopped)
                .await
                .map_or(Ending::Restart, |()| Ending::Stopped));
        }
        started => started?,
    };
    if let Some(address) = metrics {
        match MetricsListener::bind(address).await {
            Ok(listener) => host.serve_metrics(listener),
            // Storage does not need the port.
            Err(error) => tracing::error!("--metrics: {error}"),
        }
    }
    tracing::info!(address = %host.address(), "listening");
    forebay_program::service::notify_ready();
    let ending = tokio::select! {
        () = &mut stopped => {
            tracing::info!("stopping");
            Ending::Stopped
        }
        reason = host.needs_restart() => {
            tracing::warn!("{reason}: restarting");
            Ending::Restart
        }
    };
    host.stop().await;
    // A signal during a restart must not be lost with this runtime.
    Ok(match ending {
        Ending::Restart if tokio::time::timeout(Duration::ZERO, stopped).await.is_err() => Ending::Restart,
        _ => Ending::Stopped,
    })
}
