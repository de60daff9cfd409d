//! Runs a script: a workload of names, small writes and locks on three hosts, with faults at chosen or random times.
//!
//! [`text`] has the syntax. A step that starts with a program, such as `n6` or `n6.2`, is one of [`program`], and the
//! others are in [`Runner::step`]. A fault lasts as long as its step. [`history`] has the rules that every run must keep.

mod history;
mod program;
mod text;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use forebay_admin::operations::cluster::scrub::Scrub;
use forebay_client::{ClientOptions, Filesystem};
use forebay_simulated_os::disks::{Condition, Device};
use forebay_simulated_os::network::change_link;
use forebay_simulated_os::{self as os, Machine, Process};
use forebay_types::{Geometry, PLANTED_BUG};
use futures::StreamExt;
use futures::stream::{FuturesUnordered, poll_fn};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use self::history::{Register, history};
use self::program::{OpenFiles, Program};
use self::text::{Line, number, seconds};
use crate::faults::{cut, isolate, power_off};
use crate::plan::Plan;
use crate::site::{self, FILESYSTEM, Site, is_host};
use crate::{checks, finishes};

/// Longer than the interval of a leader's sweep for orphans.
const PATIENCE: Duration = Duration::from_secs(700);
/// The first key of shard 0's directory entries.
const FIRST_ENTRY: &[u8] = b"m\0\0D";

/// A program's step, and the sender that reports its end.
type Request = (Vec<String>, oneshot::Sender<()>);

struct Runner {
    site: Site,
    nodes: RefCell<BTreeMap<Machine, (Process, mpsc::UnboundedSender<Request>)>>,
    patience: Cell<Duration>,
}

/// The first line describes the cluster: `shards NUMBER split-above NAMES leases NUMBER preempt ONE-IN`. 0 preempts none.
pub async fn run(script: &str, with_bug: bool) {
    let lines = text::parse(script, with_bug);
    let first = lines[0].draw(0).concat();
    let words = Vec::from_iter(first.iter().map(String::as_str));
    let ["shards", shards, "split-above", split_above, "leases", leases, "preempt", preempt] = words[..] else {
        panic!("the script starts with {words:?}, and not with its cluster");
    };
    tracing::info!("{}", words.join(" "));
    os::set_preemption(Some(number::<usize>(preempt)).filter(|one_in| *one_in > 0));
    let plan = Plan {
        hosts: 3,
        drives_per_host: 1,
        has_small_drives: false,
        drive_halves: vec![2; 3],
        has_warm_drives: false,
        purges: false,
        geometry: Geometry { data: 2, parity: 1 },
        shards: number(shards),
        host_threads: 1,
        split_above: number(split_above),
        most_leases: number(leases),
        dedup: "off",
        is_encrypted: false,
        has_tier: false,
        nodes: 0,
        ..Plan::draw(Vec::new())
    };
    let site = finishes("the set-up", Site::start(plan)).await;
    let runner = Runner { site, nodes: RefCell::default(), patience: Cell::new(PATIENCE) };
    let mut background = FuturesUnordered::new();
    for line in &lines[1..] {
        if line.is_background {
            background.push(runner.line(line));
        } else if line.text == "wait" {
            while background.next().await.is_some() {}
        } else {
            let mut foreground = std::pin::pin!(runner.line(line));
            loop {
                tokio::select! {
                    biased;
                    Some(()) = background.next() => {}
                    () = &mut foreground => break,
                }
            }
        }
    }
    while background.next().await.is_some() {}
    history().check();
    Box::pin(runner.check_the_end()).await;
}

/// `s1` to `s3` are hosts, and `n6` to `n8` nodes.
fn machine(word: &str) -> Machine {
    Machine(number(word.get(1..2).unwrap_or(word)))
}

async fn run_node(plan: Plan, options: ClientOptions, mut requests: mpsc::UnboundedReceiver<Request>) {
    let (cluster, name) = (plan.connect(options), site::name(Machine::current()));
    let fs = Filesystem::mount(&cluster, FILESYSTEM, &name).await.expect("no fault has begun");
    fs.reopen_ended_sessions(&name).await.expect("no fault has begun");
    cluster.wait_through_outages();
    history().nodes.insert(Machine::current(), fs.clone());
    let (fs, files) = (&fs, &OpenFiles::default());
    let perform = |(words, done): Request| async move {
        Program { fs, files, words: &words }.run().await;
        done.send(()).expect("the script waits");
    };
    poll_fn(|task| requests.poll_recv(task)).for_each_concurrent(None, perform).await;
}

impl Runner {
    async fn line(&self, line: &Line) {
        for round in 0..line.rounds {
            for step in line.draw(round) {
                Box::pin(self.step(&Vec::from_iter(step.iter().map(String::as_str)))).await;
            }
        }
    }

    async fn step(&self, words: &[&str]) {
        let site = &self.site;
        match *words {
            [] => {}
            ["sleep", time] => sleep(seconds(time)).await,
            // How long a program's step, and the removal of orphans at the end, may take.
            ["patience", time] => self.patience.set(seconds(time)),
            ["mount", node, ref options @ ..] => self.mount(node, options).await,
            [program, ..] if program.starts_with('n') => self.ask(words).await,
            ["plant", bug] => PLANTED_BUG.set(bug.into()).expect("a run has one bug"),
            ["drift", it, percent] => machine(it).set_drift(number::<f64>(percent) / 100.0),
            ["step-clock", it, secs] => machine(it).step_clock(number(secs)),
            ["lie", host] => machine(host).set_condition(Device::Metadata, Condition::Lying),
            ["lose-row", host] => machine(host).lose_row(FIRST_ENTRY),
            ["kill", host, time] => {
                let host = machine(host);
                strike(words, &[host], time, |on| if on { site.kill(host) } else { site.boot(host) }).await;
            }
            ["power-off", ref hosts @ .., time] => {
                let hosts = Vec::from_iter(hosts.iter().copied().map(machine));
                power_off(site, &hosts, strike(words, &hosts, time, |_| {})).await;
            }
            ["pause", it, time] => {
                let process = site.process(machine(it)).or(self.nodes.borrow().get(&machine(it)).map(|node| node.0));
                let set = |on| process.into_iter().for_each(|it| if on { it.pause() } else { it.resume() });
                strike(words, &[machine(it)], time, set).await;
            }
            // A leader on this host stores nothing, but still receives requests.
            ["stall", host, time] => {
                let condition = |on| if on { Condition::Hung } else { Condition::Healthy };
                let set = |on| machine(host).set_condition(Device::Metadata, condition(on));
                strike(words, &[machine(host)], time, set).await;
            }
            ["isolate", it, time] => strike(words, &[machine(it)], time, |on| isolate(machine(it), on)).await,
            // These two strike one direction of a link. That counts as a fault of its node, if it has one.
            ["cut", from, to, time] => {
                let (from, to) = (machine(from), machine(to));
                strike(words, &[from.max(to)], time, |on| cut(from, to, on)).await;
            }
            ["delay", from, to, most_ms, time] => {
                let (from, to) = (machine(from), machine(to));
                let set = |on| change_link(from, to, |link| link.jitter_ms = if on { number(most_ms) } else { 0 });
                strike(words, &[from.max(to)], time, set).await;
            }
            _ => panic!("a script has no step {words:?}"),
        }
    }

    async fn mount(&self, node: &str, words: &[&str]) {
        let (mut options, plan) = (ClientOptions::default(), self.site.plan.clone());
        for word in words {
            match *word {
                "delegate" => options.delegate = true,
                "no-leases" => options.leases = false,
                "few-leases" => options.most_leases = 8,
                _ => panic!("a mount has no option {word}"),
            }
        }
        assert!(!is_host(machine(node)), "{node} is no node");
        let (sender, requests) = mpsc::unbounded_channel();
        let process = machine(node).spawn(move || site::runtime().block_on(run_node(plan, options, requests)));
        self.nodes.borrow_mut().insert(machine(node), (process, sender));
        self.ask(&[node, "sync"]).await;
    }

    /// Has a program take a step.
    async fn ask(&self, words: &[&str]) {
        let ((done, is_done), step) = (oneshot::channel(), words.iter().copied().map(String::from).collect());
        self.nodes.borrow().get(&machine(words[0])).expect("it is mounted").1.send((step, done)).expect("it runs");
        let ended = tokio::time::timeout(self.patience.get(), is_done).await;
        assert!(ended.is_ok(), "{} did not finish", words.join(" "));
    }

    /// Reads everything in a new session. While the nodes are still mounted, no inode may be left without a name.
    async fn check_the_end(&self) {
        let nodes = Vec::from_iter(self.nodes.borrow().keys().copied().map(site::name));
        for node in &nodes {
            self.ask(&[node, "close"]).await;
            self.ask(&[node, "sync"]).await;
        }
        checks::await_margin(&self.site).await;
        let fs = Filesystem::mount(&self.site.cluster, FILESYSTEM, "admin").await.unwrap();
        let program = Program { fs: &fs, files: &OpenFiles::default(), words: &["the last reads".into()] };
        let named = program.walk(None).await.unwrap();
        let registers = Vec::from_iter(history().writes.keys().cloned());
        for register in registers {
            if let Register::Word(ino, offset) = register
                && named.contains_key(&ino)
            {
                program.read_word(ino, offset).await.unwrap();
            }
        }
        history().check();
        let until = os::now() + self.patience.get();
        // The root has no name.
        while let inodes = fs.usage().await.unwrap().inodes
            && inodes != named.len() as u64 + 1
        {
            assert!(os::now() < until, "orphans are left: {inodes} inodes, and {} with names", named.len());
            // Nothing announces that an orphan is freed.
            sleep(Duration::from_secs(2)).await;
        }
        let scrub = finishes("a scrub", self.site.run::<Scrub>("")).await.unwrap();
        assert!(scrub.clean, "a scrub is not clean: {scrub:?}");
        finishes("fsck", checks::check_structure(&fs)).await.unwrap();
    }
}

/// Keeps a fault of these machines switched on for some seconds.
async fn strike(words: &[&str], machines: &[Machine], time: &str, set: impl Fn(bool)) {
    tracing::info!("{}", words.join(" "));
    crate::model::model().count("faults");
    let (began, time) = (os::now(), seconds(time));
    history().faults.extend(machines.iter().map(|machine| (*machine, began, began + time)));
    set(true);
    sleep(time).await;
    set(false);
}
