//! `forebay-stagerd`: stages jobs' inputs in before they start and their results out after they end.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use clap::Parser;
use forebay_control::remote::Munge;
use forebay_net::ClusterKey;
use forebay_net::metrics::MetricsListener;
use forebay_site_config::SiteConfig;
use forebay_storage::kv::RocksKv;
use tokio::signal::unix::{SignalKind, signal};

use crate::audit::Audit;
use crate::daemon::Daemon;
use crate::forebay_fs::ForebayFs;
use crate::journal::Journal;
use crate::node_faults::NodeFaults;
use crate::path_rules::PathRules;
use crate::purge::Purging;
use crate::server::Server;
use crate::settings::Settings;
use crate::slurm::SlurmCommands;
use crate::workspaces::Workspaces;

/// Stages Slurm jobs' data between the cold tiers and Forebay.
///
/// Of several stagers for one Slurm cluster, one is active and the others stand by.
///
/// Exit codes: 0 stopped by SIGTERM or SIGINT; 1 not started, the journal cannot be written, the filesystem was
/// restored, or another stager has taken over; 2 wrong usage.
#[derive(Parser)]
#[command(name = "forebay-stagerd", version = forebay_program::version())]
pub struct Arguments {
    /// The site's configuration.
    #[arg(long, default_value_os_t = SiteConfig::default_path())]
    config: PathBuf,
    /// Socket to answer on, instead of the configuration's `[socket] stagerd`.
    #[arg(long)]
    socket: Option<PathBuf>,
}

/// Connects to the filesystem that the site's configuration names.
async fn connect(config: &SiteConfig) -> anyhow::Result<Arc<ForebayFs>> {
    let key = ClusterKey::watch(&config.storage.key_file)?;
    let hosts = config.storage.hosts.iter().map(ToString::to_string).collect();
    let name = &config.storage.filesystem;
    let client = format!("stagerd@{}/{}", config.cluster.name, nix::unistd::gethostname()?.display());
    ForebayFs::connect(hosts, key, name, &client).await.with_context(|| format!("filesystem '{name}'"))
}

/// Installs the signal handlers. The result completes at the first signal.
fn termination() -> anyhow::Result<impl Future<Output = ()>> {
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = term.recv() => tracing::info!("SIGTERM: stopping"),
            _ = int.recv() => tracing::info!("SIGINT: stopping"),
        }
    })
}

async fn start(arguments: Arguments) -> anyhow::Result<()> {
    let config = SiteConfig::load(&arguments.config)?;
    let socket = arguments.socket.unwrap_or_else(|| config.socket.stagerd.clone());
    Server::check_free(&socket)?;
    let path = &config.store.journal;
    // The journal lists every user's jobs, sources and destinations, so only its owner may read it.
    std::fs::create_dir_all(path)
        .and_then(|()| std::fs::set_permissions(path, Permissions::from_mode(0o700)))
        .with_context(|| format!("[store] journal {}", path.display()))?;
    let kv = RocksKv::open(path).context("the journal ([store] journal in site.toml)")?;
    let fs = connect(&config).await?;
    let active = async {
        fs.take_lease(&config.cluster.name, forebay_program::service::notify_ready).await;
        serve((&arguments.config, &config), &socket, Journal::new(Arc::new(kv)), &fs).await
    };
    let ended = tokio::select! {
        ended = active => ended,
        () = termination().context("cannot install signal handlers")? => Ok(()),
        reason = fs.until_ousted() => Err(anyhow::anyhow!("{reason}: start the stager again")),
    };
    let _ = std::fs::remove_file(&socket);
    fs.close().await;
    ended
}

/// Does the work of the active stager, until it fails.
async fn serve(
    (file, config): (&Path, &SiteConfig),
    socket: &Path,
    journal: Journal,
    fs: &Arc<ForebayFs>,
) -> anyhow::Result<()> {
    let mut settings = Settings::of(config);
    settings.policy.local_time = true;
    settings.policy.max_keep_s = config.job_keep.max.0;
    let slurm = Arc::new(
        SlurmCommands::new(config.slurm.squeue.clone(), config.slurm.scontrol.clone(), config.slurm.conf.clone())
            .mailing_with(&config.notify.mail_program)
            .recording_beside(&config.store.journal)
            .context("the directory of job endings, beside [store] journal")?,
    );
    let node_faults = NodeFaults::new(config.breaker.clone(), slurm.clone(), fs.clone());
    journal.replicate(fs.clone()).await?;
    let rules = PathRules::new(config, slurm.clone(), fs.clone(), journal.clone()).context("the path rules' jobs")?;
    let failures = rules.as_ref().map(PathRules::failures).unwrap_or_default();
    if let Some(rules) = rules {
        tokio::spawn(rules.run());
    }
    if journal.follow(fs.identity())? {
        tracing::warn!("the filesystem was restored or replaced: every dataset is checked again before its next use");
    }
    let (daemon, handle) = Daemon::new(settings, journal, slurm.clone(), fs.clone())?;
    let purging = Purging::start(config, fs.clone(), slurm.clone());
    let jobs = (handle.clone(), daemon.performer());
    let workspaces = Workspaces::start(config, config.workspace.clone(), fs.clone(), slurm.clone(), jobs);
    let daemon = daemon.with_audit(Audit::start(fs.clone()));
    if let Some(address) = config.metrics.at(config.metrics.stager_port) {
        match MetricsListener::bind(address).await {
            Ok(listener) => drop(tokio::spawn(crate::metrics::serve(listener, handle.clone(), fs.throughput()))),
            Err(error) => tracing::error!("[metrics] stager_port: {error}"),
        }
    }
    let mut server = Server::bind(socket, handle, daemon.performer())?
        .with_inspector(fs.clone())
        .with_node_faults(node_faults)
        .with_workspaces(workspaces)
        .with_purging(purging)
        .with_own_files(crate::own_files::OwnFiles::new(config, fs.clone()))
        .with_mailer(slurm)
        .with_s3_keys(crate::s3_keys::UserKeys::new(&config.s3, fs.clone()))
        .with_journal(&config.store.journal)
        .with_site(file, config)
        .with_path_rules(failures);
    if config.remote.enabled {
        let port = config.remote.port;
        match server.on_network(port, Munge::new(config.remote.munge.clone())).await {
            Ok(network) => drop(tokio::spawn(network.run())),
            // Staging itself does not need the port.
            Err(error) => tracing::error!(port, %error, "other hosts cannot reach the stager; change [remote] port"),
        }
    }
    tracing::info!(socket = %socket.display(), cluster = config.cluster.name, "serving");
    tokio::spawn(server.run());
    forebay_program::service::notify_ready();
    daemon.run(std::future::pending()).await.context("the journal cannot be written: nothing is staged until it can")
}

/// Stands by or serves, until a signal stops the stager.
pub fn run(arguments: Arguments) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()?.block_on(start(arguments))
}
