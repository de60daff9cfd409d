//! `tests/demo --rdma`: a file's chunks travel over verbs, on the software device of a QEMU guest.
//!
//! `tests/guest/cluster` runs the cluster in the guest, compares the bytes, and saves the daemons' counters. This
//! module boots the guest and checks the counters. The guest is emulated, so its timings say nothing about RDMA.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Serialize;
use serde_json::Value;
use tempfile::TempDir;

use super::dataset::Numbers;
use super::screen::{Screen, size};
use crate::error::{Context, LabError};
use crate::paths;

/// Size of the demo's file.
const FILE_BYTES: u64 = 32 << 20;
/// How long the guest may run.
const GUEST_SECONDS: &str = "1500";
/// The build outputs that the guest needs.
const NEEDED: [&str; 4] = ["forebayd", "forebay", "forebay-client", "libforebay_verbs.so"];

/// The `--json` report on writing the file and reading it back.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Record {
    /// Size of the file.
    pub file_bytes: u64,
    /// Whether the data read back matched the source.
    pub verified: bool,
    /// Chunk payload bytes that the mounts moved over RDMA, parity included.
    pub rdma_bytes: u64,
    /// Chunk payload bytes that the mounts moved over TCP.
    pub tcp_chunk_bytes: u64,
    /// Chunk payload bytes that the hosts counted over RDMA.
    pub host_rdma_bytes: u64,
    /// Requests that the hosts received over RDMA.
    pub rdma_requests: u64,
    /// The hosts' posts to send queues.
    pub host_posts: u64,
    /// Memory registrations by the hosts after their start.
    pub registrations_after_start: u64,
    /// Reply bytes that the hosts copied into registered memory.
    pub host_copied_bytes: u64,
    /// What went wrong, if the guest did not finish.
    pub error: Option<String>,
}

impl Record {
    /// Returns a message for each failed check.
    pub fn faults(&self) -> Vec<String> {
        if let Some(error) = &self.error {
            return vec![error.clone()];
        }
        // With the code 2+1, the file is written 1.5 times and read once.
        let least = self.file_bytes * 5 / 2;
        let checks = [
            (self.verified, "the file was not verified"),
            (self.rdma_bytes + self.tcp_chunk_bytes >= least, "the mounts counted fewer bytes than the file needs"),
            (self.tcp_chunk_bytes * 100 < self.rdma_bytes, "1 % or more of the chunk bytes took TCP"),
            (self.host_rdma_bytes >= self.rdma_bytes, "the hosts counted fewer RDMA bytes than the mounts"),
            (self.host_posts <= 2 * self.rdma_requests, "the hosts posted more than twice per request"),
            (self.registrations_after_start == 0, "the hosts registered memory after their start"),
            (self.host_copied_bytes == 0, "the hosts copied payloads"),
        ];
        checks.into_iter().filter(|(holds, _)| !holds).map(|(_, fault)| format!("{fault}: {self:?}")).collect()
    }
}

/// A finished run of `tests/guest/cluster`.
pub struct GuestRun {
    share: TempDir,
    file_bytes: u64,
}

impl GuestRun {
    /// Moves a file of `file_bytes` through a cluster in the guest; with `faults`, also under injected faults. Fails if
    /// the data is wrong or a step fails. `checkout` is the root of the source tree.
    pub fn play(checkout: &Path, file_bytes: u64, faults: bool, screen: &Screen) -> Result<Self, LabError> {
        NEEDED.iter().try_for_each(|name| paths::built(name).map(drop))?;
        let share = tempfile::tempdir().context(|| "make a directory for the guest".to_owned())?;
        Numbers(1).fill(&share.path().join("data"), file_bytes).context(|| "write the guest's file".to_owned())?;
        screen.step("Boot a guest with a software RDMA device");
        let scripts = checkout.join("tests/guest");
        // The guest must not outlive a demo that is killed.
        let mut guest = Command::new("setpriv");
        guest.args(["--pdeathsig", "TERM"]).arg(scripts.join("run"));
        guest.args(["--timeout", GUEST_SECONDS, "--share"]).arg(share.path()).arg("--");
        guest.arg(scripts.join("cluster")).arg(paths::build_dir()).arg(share.path()).args(faults.then_some("faults"));
        let mut guest = guest.stdout(Stdio::piped()).spawn().context(|| "start tests/guest/run".to_owned())?;
        for line in BufReader::new(guest.stdout.take().expect("piped")).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line);
            match line.strip_prefix("STEP ") {
                Some(title) => screen.step(title),
                None => screen.note(&line),
            }
        }
        let status = guest.wait().context(|| "wait for the guest".to_owned())?;
        if !status.success() {
            return Err(LabError::Lab(format!("in the guest failed in step {} ({status})", screen.current_step())));
        }
        Ok(Self { share, file_bytes })
    }

    /// Reads a file that the guest wrote.
    pub fn text(&self, name: &str) -> Result<String, LabError> {
        let path: PathBuf = self.share.path().join(name);
        std::fs::read_to_string(&path).context(|| format!("read {}", path.display()))
    }

    /// The value at a JSON pointer in a file that the guest wrote.
    pub fn value(&self, name: &str, pointer: &str) -> Result<Value, LabError> {
        let all: Value = serde_json::from_str(&self.text(name)?).context(|| format!("parse the guest's {name}"))?;
        all.pointer(pointer).cloned().ok_or_else(|| LabError::Bench(format!("{name} has no {pointer}: {all}")))
    }

    fn count(&self, name: &str, pointer: &str) -> Result<u64, LabError> {
        self.value(name, pointer)?.as_u64().ok_or_else(|| LabError::Bench(format!("{pointer} of {name} is no count")))
    }

    /// A byte count of the mount at a point that the guest has recorded.
    pub fn client(&self, point: &str, counter: &str) -> Result<u64, LabError> {
        self.count(&format!("{point}.client.json"), &format!("/paths/bytes/{counter}"))
    }

    /// A counter's sum over the hosts at a point that the guest has recorded.
    pub fn hosts(&self, point: &str, counter: &str) -> Result<u64, LabError> {
        self.count(&format!("{point}.hosts.json"), &format!("/total/{counter}"))
    }

    /// The counters for writing the file through one mount and reading it back through another.
    pub fn record(&self) -> Result<Record, LabError> {
        let mounts = |counter| Ok::<_, LabError>(self.client("written", counter)? + self.client("read", counter)?);
        let hosts = |counter| Ok::<_, LabError>(self.hosts("read", counter)? - self.hosts("start", counter)?);
        Ok(Record {
            file_bytes: self.file_bytes,
            // The guest records the point `read` only after its comparison has succeeded.
            verified: self.text("read.client.json").is_ok(),
            rdma_bytes: mounts("rdma_bytes")?,
            tcp_chunk_bytes: mounts("tcp_chunk_bytes")?,
            host_rdma_bytes: hosts("rdma_bytes")?,
            rdma_requests: hosts("rdma_requests")?,
            host_posts: hosts("rdma_posts")?,
            registrations_after_start: hosts("rdma_registrations")?,
            host_copied_bytes: hosts("rdma_copied_bytes")?,
            error: None,
        })
    }
}

/// Runs the demo from the root of the source tree. Returns the checks that failed.
pub fn run(json: Option<&Path>) -> Result<Vec<String>, LabError> {
    let screen = Screen::new();
    let checkout = std::env::current_dir().context(|| "find the current directory".to_owned())?;
    let measured = GuestRun::play(&checkout, FILE_BYTES, false, &screen).and_then(|guest| guest.record());
    let failed =
        |error: LabError| Record { file_bytes: FILE_BYTES, error: Some(error.to_string()), ..Record::default() };
    let record = measured.unwrap_or_else(failed);
    if record.error.is_none() {
        screen.note(&format!("{} written and read back, every byte right", size(record.file_bytes)));
        screen.note(&format!(
            "chunks: {} over RDMA, {} over TCP",
            size(record.rdma_bytes),
            size(record.tcp_chunk_bytes)
        ));
        screen.note(&format!(
            "hosts: {} requests, {} posts, {} registrations after the start, {} copied",
            record.rdma_requests,
            record.host_posts,
            record.registrations_after_start,
            size(record.host_copied_bytes)
        ));
    }
    if let Some(path) = json {
        let text = serde_json::to_string_pretty(&record).expect("plain data is always JSON") + "\n";
        std::fs::write(path, text).context(|| format!("write {}", path.display()))?;
    }
    Ok(record.faults())
}
