//! `forebay selftest`: sends random bytes through a staged job on the site's own Slurm, and compares what returns.

mod job;

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use forebay_control::node::NodeStatus;
use forebay_object::{PutMode, Tier};
use forebay_types::ByteRange;
use futures::TryStreamExt;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::block_in_place;

use self::job::{Job, ask_stager, one_line};
use super::tier::StoreFlags;
use super::{Connection, invalid, values};

const INPUT_BYTES: u64 = 4 << 20;
/// A node is an outlier below this part of the median rate.
const OUTLIER: u64 = 2;

/// Run a small staged job through Slurm, compare its bytes, and show each node's rates.
#[derive(Args)]
pub struct Selftest {
    /// A place in a cold tier that you and your jobs may write, as in file:///srv/cold/tmp.
    url: String,
    /// The number of nodes.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    nodes: u32,
    /// What each node writes and reads.
    #[arg(long, default_value = "256MiB", value_parser = values::size)]
    size: u64,
    /// Longest wait for the job, and for the store, in seconds.
    #[arg(long, value_name = "SECONDS", value_parser = values::seconds, default_value_t = 600)]
    timeout: u64,
    #[command(flatten)]
    store: Box<StoreFlags>,
    /// More options for sbatch, as in: -- --partition gpu.
    #[arg(last = true)]
    sbatch: Vec<String>,
}

/// What one node has achieved.
#[derive(Serialize)]
pub struct NodeResult {
    /// Its name in Slurm.
    pub node: String,
    /// Its rate of writing, including the sync.
    pub write_bytes_per_sec: u64,
    /// Its rate of reading another node's file.
    pub read_bytes_per_sec: u64,
    /// `rdma` or `tcp`; unknown unless root runs the test.
    pub transport: Option<&'static str>,
    /// Why it does not use RDMA with every host; unknown unless root runs the test.
    pub rdma_unused: Option<String>,
    /// Whether a rate is below half of the median.
    pub is_outlier: bool,
}

async fn read(tier: &Tier, key: &str) -> anyhow::Result<Vec<u8>> {
    let found = tier.head(key).await?;
    if found.size_bytes == 0 {
        return Ok(Vec::new());
    }
    Ok(tier.get_range(key, &found.etag, ByteRange::new(0, found.size_bytes)).await?.into())
}

async fn keys(tier: &Tier, prefix: &str) -> anyhow::Result<Vec<String>> {
    Ok(tier.list(prefix, None).map_ok(|object| object.key).try_collect().await?)
}

/// Catches the signals that would end the command before it has cleaned up. The future ends at the first.
fn interruption() -> std::io::Result<impl Future<Output = ()>> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = kinds.into_iter().map(signal).collect::<Result<Vec<_>, _>>()?;
    Ok(async move { drop(futures::future::select_all(signals.iter_mut().map(|it| Box::pin(it.recv()))).await) })
}

fn mark_outliers(nodes: &mut [NodeResult]) {
    for rate in [|it: &NodeResult| it.write_bytes_per_sec, |it: &NodeResult| it.read_bytes_per_sec] {
        let mut rates: Vec<u64> = nodes.iter().map(rate).collect();
        rates.sort_unstable();
        let median = rates[(rates.len() - 1) / 2].midpoint(rates[rates.len() / 2]);
        nodes.iter_mut().for_each(|node| node.is_outlier |= rate(node) < median / OUTLIER);
    }
}

impl Selftest {
    /// Runs the test, and removes its objects whatever the result.
    pub async fn run(&self, connection: &Connection) -> anyhow::Result<Vec<NodeResult>> {
        if self.url.contains(|it: char| it.is_whitespace() || "%\"'#".contains(it)) {
            return Err(invalid(format!("{:?} has a blank, a quote, '%' or '#': choose another place", self.url)));
        }
        let (tier, mut input) = (self.store.open(&self.url)?, vec![0; INPUT_BYTES as usize]);
        getrandom::fill(&mut input).map_err(|error| anyhow!("cannot get random bytes: {error}"))?;
        let own = format!("forebay-selftest-{}", &blake3::hash(&input).to_hex()[..12]);
        let (url, mut submitted, interrupted) = (tier.url(&own), None, interruption()?);
        let test = async {
            let (data, key) = (futures::stream::iter([Ok(input.clone().into())]), format!("{own}/in/data"));
            let put = async { Ok(tier.put(&key, data, Some(INPUT_BYTES), PutMode::Create, None).await?) };
            self.on_store(put).await.with_context(|| format!("cannot write below {}", self.url))?;
            let script = self.checked_script(connection, &url).await?;
            let job = submitted.insert(block_in_place(|| self.submit(script.path()))?);
            job.wait(connection.stager()?, Duration::from_secs(self.timeout)).await?;
            self.on_store(self.compare(&tier, &format!("{own}/out"), &input)).await
        };
        let result = tokio::select! {
            result = test => result,
            () = interrupted => Err(anyhow!("the test was interrupted")),
        };
        if let Some(job) = submitted {
            let cleaned = tokio::select! {
                biased;
                cleaned = job.clean_up(connection.stager()?, url.clone()) => cleaned,
                () = interruption()? => Err(anyhow!("the clean-up was interrupted")),
            };
            if let Err(error) = cleaned {
                let remedy = format!("run 'forebay dataset evict {url}/in/ --remove' later");
                connection
                    .frontend
                    .notice(&format!("warning: the test's input may still be staged ({error:#}): {remedy}"));
            }
        }
        let remove = async {
            tier.delete(keys(&tier, &own).await?).await?;
            if let Some(files) = tier.directory() {
                files.remove_empty_directories(["/in", "/out", ""].map(|end| format!("{own}{end}")).into()).await?;
            }
            Ok(())
        };
        let removed = self.on_store(remove).await;
        result.and_then(|nodes| removed.with_context(|| format!("cannot remove {url}")).map(|()| nodes))
    }

    async fn on_store<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let ended = tokio::time::timeout(Duration::from_secs(self.timeout), work).await;
        ended.map_err(|_| anyhow!("the store has not replied within --timeout: see 'forebay alerts'"))?
    }

    fn copies(&self) -> u64 {
        self.size.div_ceil(INPUT_BYTES).max(1)
    }

    async fn checked_script(&self, connection: &Connection, url: &str) -> anyhow::Result<tempfile::NamedTempFile> {
        let (stager, mut script) = (connection.stager()?, tempfile::NamedTempFile::new()?);
        writeln!(script, "#!/bin/bash\n#FOREBAY in {url}/in/ as=sample\n#FOREBAY scratch keep=0s")?;
        writeln!(script, "#FOREBAY out work:results/ {url}/out/ when=always\n{}", include_str!("selftest.sh"))?;
        let path = script.path().to_owned();
        let checked = ask_stager(Duration::from_secs(self.timeout), move || stager.check(&path)).await??;
        ensure!(checked.exit_code == 0, "the job could not be staged: {}", one_line(&checked.text));
        Ok(script)
    }

    fn submit(&self, script: &Path) -> anyhow::Result<Job> {
        let mut sbatch = Command::new("sbatch");
        sbatch.args(["--parsable", "--job-name=forebay-selftest", "--output=/dev/null", "--chdir=/", "--no-requeue"]);
        sbatch.arg(format!("--nodes={}", self.nodes)).args(&self.sbatch).arg(script).arg(self.copies().to_string());
        let said = sbatch.output().context("cannot run sbatch: use a host that can submit jobs")?;
        Job::submitted(&said)
    }

    async fn compare(&self, tier: &Tier, out: &str, input: &[u8]) -> anyhow::Result<Vec<NodeResult>> {
        let (all, log) = (keys(tier, out).await?, read(tier, &format!("{out}/log")).await?);
        ensure!(
            all.contains(&format!("{out}/passed")),
            "the job has failed: {}",
            one_line(&String::from_utf8_lossy(&log))
        );
        let mut nodes = Vec::new();
        for stem in all.iter().filter_map(|key| key.strip_suffix(".times")) {
            let node = stem[out.len() + 1..].to_owned();
            ensure!(
                read(tier, &format!("{stem}.copy")).await? == input,
                "the bytes have changed in the tier, or on their way through node {node}"
            );
            let times = String::from_utf8(read(tier, &format!("{stem}.times")).await?)?;
            let rate = |line: usize| {
                let nanos: f64 = times.lines().nth(line).unwrap_or_default().parse()?;
                anyhow::Ok((self.copies() as f64 * INPUT_BYTES as f64 * 1e9 / nanos) as u64)
            };
            let status = serde_json::from_slice::<NodeStatus>(&read(tier, &format!("{stem}.status")).await?).ok();
            let rdma_unused = status.as_ref().and_then(|it| it.paths.unused.get("rdma").cloned());
            let transport = status
                .map(|it| if it.paths.bytes.rdma_bytes > it.paths.bytes.tcp_chunk_bytes { "rdma" } else { "tcp" });
            nodes.push(NodeResult {
                node,
                write_bytes_per_sec: rate(0)?,
                read_bytes_per_sec: rate(1)?,
                transport,
                rdma_unused,
                is_outlier: false,
            });
        }
        ensure!(nodes.len() >= self.nodes as usize, "only {} of {} nodes have a result", nodes.len(), self.nodes);
        nodes.sort_by(|one, other| one.node.cmp(&other.node));
        mark_outliers(&mut nodes);
        Ok(nodes)
    }
}
