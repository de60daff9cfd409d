//! The combined model test: a seeded sequence of every feature's operations on real processes, compared with a model
//! byte by byte. At its end everything is deleted, and no chunk or object may be left.
//!
//! Each round runs every operation of [`OPERATIONS`] in a random order, so a new feature joins by adding its own.
//! `FOREBAY_SEED=N` replays a sequence up to its first full quota or drive. The rest depends on how much has fitted.

mod checks;
mod copies;
mod faults;
mod files;
mod gateway;
mod processes;
mod tiering;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use forebay_tests::cluster::MOUNT;
use forebay_tests::demo::dataset::Numbers;
use forebay_tests::logs::provoked;
use forebay_tests::{Cluster, ClusterSettings, Lab, Node, Site};

use crate::scenario::{run_on, small};

/// The contents of each file below `/data`, by path. Every file is in a directory directly below it.
type Tree = BTreeMap<String, Vec<u8>>;

/// An operation and how often it runs in a round.
type Operation = (fn(&mut Run), usize);

const OPERATIONS: &[Operation] = &[
    (Run::write, 14),
    (Run::store_mapped, 2),
    (Run::truncate, 2),
    (Run::rename, 2),
    (Run::remove, 2),
    (Run::copy_as_root, 3),
    (Run::write_duplicate, 5),
    (Run::put_object, 3),
    (Run::upload_parts, 1),
    (Run::get_object, 2),
    (Run::import, 2),
    (Run::export, 3),
    (Run::evict, 5),
    (Run::recall, 2),
    (Run::switch_policy, 2),
    (Run::collect, 3),
    (Run::snapshot, 3),
    (Run::delete_snapshot, 1),
    (Run::clone_snapshot, 1),
    (Run::restore, 1),
    (Run::upload, 2),
    (Run::download, 1),
    (Run::delete_upload, 1),
    (Run::delete_filesystem, 1),
    (Run::job, 2),
    (Run::crash_host, 1),
    (Run::crash_client, 1),
    (Run::crash_stager, 1),
    (Run::fill_quota, 1),
    (Run::fill_drives, 1),
    (Run::isolate_client, 1),
];

/// A clone or a downloaded filesystem.
struct Other {
    tree: Tree,
    /// The upload that it was downloaded from.
    locator: Option<String>,
}

struct Run {
    numbers: Numbers,
    /// Counts the names that have been given out.
    names: u32,
    live: Tree,
    snapshots: BTreeMap<String, Tree>,
    others: BTreeMap<String, Other>,
    uploads: BTreeMap<String, Tree>,
    /// The directories of the tier that are imported or exported, with their files.
    sources: BTreeMap<String, Tree>,
    /// The sources that have had an export which lacked some of their files.
    mixed: BTreeSet<String>,
    has_policy: bool,
    /// Whether the next isolated client is cut off, or else paused.
    cuts_link: bool,
    nodes: [Node; 2],
    site: Site,
    // Declared last, because dropping these shuts everything down.
    cluster: Cluster,
    lab: Lab,
}

impl Run {
    fn start(seed: u64, encrypt: bool) -> Self {
        let lab = Lab::builder().slurm_nodes(2).storage_hosts(4).start().unwrap();
        lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, &["restored or replaced"]].concat());
        lab.expect_logged(&[provoked::CLIENT_PAUSE, faults::CONFLICT].concat());
        lab.expect_logged(&["the tiering policy left files hot*is being restored"]);
        // While the drives are full, the policy tries to free space that a snapshot holds.
        lab.expect_logged(&["the tiering policy left files hot*holds the data of the files that are left"]);
        let cluster = Cluster::start(&lab, &ClusterSettings { hosts: 4, drive_mib: 1024, encrypt, ..small() }).unwrap();
        cluster.ask(&["fs", "update", "demo", "--dedup", if encrypt { "user" } else { "filesystem" }]).unwrap();
        let site = Site::start(&lab, &cluster).unwrap();
        let (live, snapshots, others, uploads, sources) = Default::default();
        let (numbers, nodes) = (Numbers(seed), ["n1", "n2"].map(|name| lab.node(name)));
        let run = Self {
            numbers,
            names: 0,
            live,
            snapshots,
            others,
            uploads,
            sources,
            mixed: BTreeSet::new(),
            has_policy: false,
            cuts_link: encrypt,
            nodes,
            site,
            cluster,
            lab,
        };
        run.shell(0, "chmod 777 $COLD; attach; mkdir $M/data");
        run.add_bucket();
        run
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.numbers.draw() % limit.max(1) as u64) as usize
    }

    fn pick(&mut self, names: Vec<String>) -> Option<String> {
        let place = self.below(names.len());
        names.into_iter().nth(place)
    }

    fn new_name(&mut self, kind: &str) -> String {
        self.names += 1;
        format!("{kind}{}", self.names)
    }

    /// Random bytes of a length that is stored inline, packed with other files, or in stripes of its own.
    fn noise(&mut self) -> Vec<u8> {
        let most = [2_000, 200_000, 200_000, 3_000_000][self.below(4)];
        let len = 1 + self.below(most);
        self.numbers.bytes(len)
    }

    /// Runs a script as root on a node. A failing test shows the scripts up to the one that failed.
    #[track_caller]
    fn shell(&self, node: usize, script: &str) -> String {
        println!("n{}: {script}", node + 1);
        run_on(&self.cluster, &self.nodes[node], script)
    }

    /// The path by which this machine reaches an absolute path of a node.
    fn reach(&self, node: usize, path: &str) -> PathBuf {
        self.nodes[node].root().unwrap().join(Path::new(path).strip_prefix("/").unwrap())
    }

    fn data(&self, node: usize) -> PathBuf {
        self.reach(node, &format!("{MOUNT}/data"))
    }

    fn round(&mut self) {
        let mut due: Vec<_> = OPERATIONS.iter().flat_map(|&(run, times)| std::iter::repeat_n(run, times)).collect();
        while !due.is_empty() {
            let (place, next) = (self.below(due.len()), self.numbers.draw());
            due.swap_remove(place)(self);
            // Filling draws until a write fails, which must not change the operations after it.
            self.numbers = Numbers(next);
        }
    }
}

fn names<T>(all: &BTreeMap<String, T>) -> Vec<String> {
    all.keys().cloned().collect()
}

/// The files of one directory of a tree, by name.
fn part(tree: &Tree, dir: &str) -> Tree {
    let inside =
        |(path, data): (&String, &Vec<u8>)| Some((path.strip_prefix(dir)?.strip_prefix('/')?.into(), data.clone()));
    tree.iter().filter_map(inside).collect()
}

fn run(rounds: u32, encrypt: bool) {
    let seed = std::env::var("FOREBAY_SEED").map_or(1, |seed| seed.parse().expect("FOREBAY_SEED is a number"));
    println!("FOREBAY_SEED={seed}");
    let mut run = Run::start(seed, encrypt);
    run.import();
    for _ in 0..rounds {
        run.trim();
        run.round();
        run.check_everything();
    }
    run.shell(0, r#"test $(field 'j["deduplicated_bytes"]' fs show demo) -gt 0"#);
    run.delete_everything();
}

#[test]
fn every_encrypted_byte_survives_all_features_and_nothing_is_left() {
    run(1, true);
}

#[test]
fn long_every_byte_survives_all_features_and_nothing_is_left() {
    run(8, false);
}

#[test]
fn long_every_encrypted_byte_survives_all_features_and_nothing_is_left() {
    run(8, true);
}
