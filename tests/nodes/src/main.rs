//! `forebay-nodes`: calls of the client library that the tests and the benchmark need.
//!
//! * `job HOSTS/FILESYSTEM KEY NODES FOLDER` acts as the nodes of a large job, each with a session and connections of its own. It
//!   opens the sessions and creates `FOLDER/ready`. For each file `FOLDER/NAME` of a [phase](PHASES) that appears then, it runs
//!   that phase and writes the number of operations into `FOLDER/NAME.done`.
//! * `hedge DRIVES` prints the nanoseconds that the hedging policy takes for a read.
//! * `expire HOSTS KEY SESSION...` ends the sessions of crashed nodes, which the cluster does only after two hours.
//! * `groups HOSTS KEY` prints the drives of each writable placement group, as a JSON list of lists.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use forebay_cache::HedgePolicy;
use forebay_client::{ClientOptions, Cluster, Filesystem};
use forebay_net::{ClusterKey, Role};
use forebay_types::{Cred, DriveId, InodeId, SessionId};
use forebay_wire::cluster::ClusterRequest;
use futures::{StreamExt, TryStreamExt};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// `commit`: one node creates files while the others are idle. `create`: all create files in one directory. `read`: all
/// open and read those files. `spread`: all create files in many directories.
const PHASES: [&str; 4] = ["commit", "create", "read", "spread"];
const OPERATIONS: usize = 3000;
/// Operations in flight, whatever the number of nodes.
const AT_ONCE: usize = 16;
/// Directories that every node looks at, so that it holds leases on all shards.
const DIRECTORIES: usize = 64;
const ROOT: &Cred = &Cred::ROOT;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["job", source, key, nodes, folder] => {
            let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
            setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
            run(source, ClusterKey::watch(Path::new(key))?, nodes.parse()?, Path::new(folder)).await?;
        }
        ["hedge", drives] => println!("{}", hedge_nanos(drives.parse()?)),
        ["expire", hosts, key, ref sessions @ ..] => {
            let cluster = cluster(hosts, ClusterKey::load(Path::new(key))?, "expire");
            for session in sessions {
                cluster.ask(&ClusterRequest::CloseSession { session: SessionId(session.parse()?) }).await?;
            }
        }
        ["groups", hosts, key] => {
            let map = cluster(hosts, ClusterKey::load(Path::new(key))?, "groups").current_map().await?;
            let writable = map.groups.iter().filter(|group| group.writable);
            let groups: Vec<Vec<_>> =
                writable.map(|group| group.drives.iter().map(|drive| drive.0).collect()).collect();
            println!("{groups:?}");
        }
        _ => bail!(
            "usage: forebay-nodes job HOSTS/FILESYSTEM KEY NODES FOLDER | hedge DRIVES | expire HOSTS KEY SESSION... | \
             groups HOSTS KEY"
        ),
    }
    Ok(())
}

fn cluster(hosts: &str, key: ClusterKey, name: &str) -> Cluster {
    Cluster::new(hosts.split(',').map(String::from).collect(), key, Role::Client, name, ClientOptions::default())
}

fn hedge_nanos(drives: u32) -> f64 {
    const READS: u32 = 2_000_000;
    let (mut policy, start) = (HedgePolicy::default(), Instant::now());
    for read in 0..READS {
        let mixed = read.wrapping_mul(0x9e37_79b1) >> 8;
        let drive = DriveId(mixed % drives);
        std::hint::black_box(policy.begin(drive, 1));
        // One read in 64 takes several milliseconds.
        policy.took(drive, 1, u64::from(mixed % 200_000) * if read % 64 == 0 { 50 } else { 1 });
    }
    start.elapsed().as_nanos() as f64 / f64::from(READS)
}

/// Runs `work` for each number below `count`.
async fn for_each<T>(count: usize, work: impl AsyncFn(usize) -> Result<T>) -> Result<Vec<T>> {
    futures::stream::iter(0..count).map(|number| work(number)).buffered(AT_ONCE).try_collect().await
}

async fn run(source: &str, key: ClusterKey, count: usize, folder: &Path) -> Result<()> {
    let (hosts, filesystem) = source.split_once('/').context("the hosts are not followed by a filesystem")?;
    let mount = async |number: usize| {
        let name = format!("node{number}");
        Ok(Filesystem::mount(&cluster(hosts, key.clone(), &name), filesystem, &name).await?)
    };
    let (writer, nodes) = (mount(count).await?, for_each(count, mount).await?);
    let top =
        writer.mkdir(ROOT, writer.root(), folder.file_name().unwrap_or_default().as_encoded_bytes(), 0o755).await?.ino;
    let make = async |number: usize| Ok(writer.mkdir(ROOT, top, number.to_string().as_bytes(), 0o755).await?.ino);
    let (own, shared) = (make(DIRECTORIES).await?, make(DIRECTORIES + 1).await?);
    let dirs = for_each(DIRECTORIES, make).await?;
    for_each(count * DIRECTORIES, async |n| Ok(nodes[n / DIRECTORIES].getattr(dirs[n % DIRECTORIES]).await?)).await?;
    std::fs::write(folder.join("ready"), "")?;
    // The benchmark runs in other namespaces and signals with files, so poll for them.
    for phase in PHASES {
        while !folder.join(phase).exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let operation = async |number: usize| match phase {
            "commit" => create(&writer, own, number).await,
            "create" => create(&nodes[number % count], shared, number).await,
            "spread" => create(&nodes[number / DIRECTORIES % count], dirs[number % DIRECTORIES], number).await,
            _ => read(&nodes[(number + 1) % count], shared, number * 7 % OPERATIONS).await,
        };
        for_each(OPERATIONS, operation).await.with_context(|| format!("phase {phase}"))?;
        std::fs::write(folder.join("count"), OPERATIONS.to_string())?;
        std::fs::rename(folder.join("count"), folder.join(format!("{phase}.done")))?;
    }
    while !folder.join("end").exists() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for_each(count, async |number| Ok(nodes[number].unmount().await?)).await?;
    Ok(writer.unmount().await?)
}

async fn create(node: &Filesystem, dir: InodeId, number: usize) -> Result<()> {
    let ino = node.create_open(ROOT, dir, number.to_string().as_bytes(), 0o644.into(), true).await?.attr.ino;
    node.write(ino, 0, vec![number as u8; 100].into()).await?;
    Ok(node.release(ino).await?)
}

async fn read(node: &Filesystem, dir: InodeId, number: usize) -> Result<()> {
    let ino = node.lookup(ROOT, dir, number.to_string().as_bytes()).await?.ino;
    node.open(ROOT, ino, true, false).await?;
    anyhow::ensure!(node.read(ino, 0, 4096).await? == vec![number as u8; 100], "file {number} has other bytes");
    Ok(node.release(ino).await?)
}
