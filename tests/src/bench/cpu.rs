//! The processor time of program, client and hosts for each GiB or operation, as a multiple of a floor's.
//!
//! The floor is `tests/memory-fs/src/floor.rs` behind FUSE with direct I/O. It takes turns with Forebay, because the
//! machine's speed drifts: compare the ratios between runs, and the times only within one. Kernel threads are not counted.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::XattrFlags;
use serde_json::Value;

use super::fio;
use super::fuse::Fuse;
use super::ours::Ours;
use super::place::{Local, Place};
use super::report::Measured;
use super::usage::{Clocks, Usage};
use super::workload::timed;
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};
use crate::posix::preload;

const MIB: usize = 1 << 20;
const STREAM_MIB: usize = 256;
const SMALL_BYTES: usize = 100 << 10;
const FILES: usize = 1500;
const FILES_PER_DIRECTORY: usize = 500;
/// After one that warms up. Each round has files of its own, so that every read is cold.
const ROUNDS: usize = 3;
/// How long write-back and the followers of a commit may take after a workload.
const SETTLING: Duration = Duration::from_millis(300);
/// How long the idle daemons are measured. Their rate is subtracted from each workload.
const IDLING: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Work {
    StreamWrite,
    StreamRead,
    /// This many files of this size.
    WriteFiles(usize, usize),
    ReadFiles,
    /// This many reads of 4 KiB.
    ReadOneByOne(usize),
    ReadByAio(usize),
    ReadByApi(usize),
}

const WRITES: [(&str, Work); 3] = [
    ("stream_write", Work::StreamWrite),
    ("small_write", Work::WriteFiles(FILES, SMALL_BYTES)),
    ("create", Work::WriteFiles(2 * FILES, 0)),
];
const READS: [(&str, Work); 5] = [
    ("stream_read", Work::StreamRead),
    ("read_4k_qd32", Work::ReadByAio(16_384)),
    ("read_4k_qd32_c_api", Work::ReadByApi(16_384)),
    ("read_4k_qd1", Work::ReadOneByOne(3072)),
    ("small_read", Work::ReadFiles),
];

impl Work {
    /// The unit of its cost, and the factor that turns seconds into it.
    fn unit(self) -> (&'static str, f64) {
        let count = match self {
            Self::StreamWrite | Self::StreamRead => return ("s/GiB", 1024.0 / STREAM_MIB as f64),
            Self::ReadFiles => FILES,
            Self::WriteFiles(count, _)
            | Self::ReadOneByOne(count)
            | Self::ReadByAio(count)
            | Self::ReadByApi(count) => count,
        };
        ("us/op", 1e6 / count as f64)
    }
}

/// A filesystem's client and hosts, with the share of a processor that each uses when idle.
struct Side<'a> {
    place: &'a dyn Place,
    daemons: [Clocks; 2],
    idle: [f64; 2],
}

impl<'a> Side<'a> {
    fn of(place: &'a dyn Place) -> Result<Self, LabError> {
        let Usage { servers, clients } = Usage::of(place)?;
        let mut side = Self {
            place,
            daemons: [Clocks::of(clients.into_keys())?, Clocks::of(servers.into_keys())?],
            idle: [0.0; 2],
        };
        let [elapsed, client, hosts] = side.measure(|| {
            let begun = Instant::now();
            std::thread::sleep(IDLING);
            Ok((begun.elapsed() + SETTLING).as_secs_f64())
        })?;
        side.idle = [client / elapsed, hosts / elapsed];
        Ok(side)
    }

    /// Returns the result of `work`, and the seconds that the client and the hosts have used for it.
    fn measure(&self, work: impl FnOnce() -> Result<f64, LabError>) -> Result<[f64; 3], LabError> {
        let read = |side: usize| self.daemons[side].seconds().context(|| "read the daemons' clocks".to_owned());
        let (begun, before) = (Instant::now(), [read(0)?, read(1)?]);
        let program = work()?;
        std::thread::sleep(SETTLING);
        let elapsed = begun.elapsed().as_secs_f64();
        let used = |side: usize| read(side).map(|now| (now - before[side] - self.idle[side] * elapsed).max(0.0));
        Ok([program, used(0)?, used(1)?])
    }
}

/// The workloads.
struct Program {
    /// Twice the size of a call, so that it holds one that is aligned to pages.
    memory: Vec<u8>,
    /// The paths on the node of `tests/bypass/random_reads.c`, and of a copy of the stream that it compares with.
    random_reads: String,
    copy: String,
}

impl Program {
    fn buffer(&mut self, bytes: usize) -> &mut [u8] {
        let aligned = self.memory.as_ptr().align_offset(64 << 10);
        &mut self.memory[aligned..aligned + bytes]
    }

    /// Writes `calls` times `bytes`, each of which begins with its number from `first` on.
    fn write(&mut self, path: &Path, (first, calls): (usize, usize), bytes: usize) -> io::Result<File> {
        // `File::create_new` would open it for reading too.
        let (mut file, buffer) = (File::options().write(true).create_new(true).open(path)?, self.buffer(bytes));
        for number in (first..first + calls).filter(|_| bytes > 0) {
            buffer[..8].copy_from_slice(&(number as u64).to_le_bytes());
            file.write_all(buffer)?;
        }
        Ok(file)
    }

    fn read(&mut self, path: &Path, (first, calls): (usize, usize), bytes: usize) -> io::Result<()> {
        let (mut file, buffer) = (File::open(path)?, self.buffer(bytes));
        let mut is_right = file.metadata()?.len() == (calls * bytes) as u64;
        for number in first..first + calls {
            file.read_exact(buffer)?;
            is_right &= buffer[..8] == (number as u64).to_le_bytes();
        }
        is_right.then_some(()).ok_or_else(|| io::Error::other(format!("{} has wrong data", path.display())))
    }

    /// Returns the program's own processor time.
    fn run(&mut self, place: &dyn Place, work: Work, round: usize) -> Result<f64, LabError> {
        let (top, name) = (place.outside(0)?, format!("stream{round}"));
        let (stream, inside) = (top.join(&name), format!("{}/{name}", place.folder()));
        let directory = |bytes: usize, n: usize| top.join(format!("{bytes}-{round}-{}", n / FILES_PER_DIRECTORY));
        let seconds = match work {
            Work::StreamWrite => timed(|| self.write(&stream, (0, STREAM_MIB), MIB)?.sync_all()),
            Work::StreamRead => timed(|| self.read(&stream, (0, STREAM_MIB), MIB)),
            Work::WriteFiles(count, bytes) => timed(|| {
                (0..count).try_for_each(|n| {
                    if n % FILES_PER_DIRECTORY == 0 {
                        fs::create_dir(directory(bytes, n))?;
                    }
                    let file = self.write(&directory(bytes, n).join(n.to_string()), (n, 1), bytes)?;
                    if n + 1 == count { file.sync_all() } else { Ok(()) }
                })
            }),
            Work::ReadFiles => {
                let (mut order, mut random) = (Vec::from_iter(0..FILES), Numbers(1));
                order.sort_by_cached_key(|_| random.draw());
                let read = |n: usize| self.read(&directory(SMALL_BYTES, n).join(n.to_string()), (n, 1), SMALL_BYTES);
                timed(|| order.into_iter().try_for_each(read))
            }
            Work::ReadByAio(count) => return fio::program_seconds_at_depth_32(place, &name, count),
            Work::ReadByApi(count) if place.label() == Fuse::FLOOR => timed(|| {
                let count = count.to_string();
                Ok(rustix::fs::setxattr(&stream, "user.random_reads", count.as_bytes(), XattrFlags::empty())?)
            }),
            Work::ReadByApi(count) => return self.read_at_random(place, ["api", &inside, &count.to_string()]),
            Work::ReadOneByOne(count) => return self.read_at_random(place, ["direct", &inside, &count.to_string()]),
        };
        seconds.context(|| format!("run a workload in {}", top.display()))
    }

    fn read_at_random(&self, place: &dyn Place, arguments: [&str; 3]) -> Result<f64, LabError> {
        let said = place.clients()[0].command(&self.random_reads).args(arguments).arg(&self.copy).run()?;
        let report: Value = serde_json::from_str(&said).context(|| format!("parse {said}"))?;
        let has_bypassed = arguments[0] != "api" || report["kernel_bytes"] == 0;
        let seconds = report["cpu_seconds"].as_f64().filter(|_| has_bypassed);
        seconds.ok_or_else(|| LabError::Bench(format!("the reads did not take the path {}: {said}", arguments[0])))
    }
}

/// Measures each line on a cluster with one client.
pub fn measure(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    let node = ours.at.client(0);
    let (floor, local) = (Fuse::start(node, Fuse::FLOOR)?, Local::of(node, 1)?);
    let mut program = Program {
        memory: Numbers(1).bytes(2 * MIB),
        random_reads: preload::compile(&ours.at.lab, "tests/bypass/random_reads.c")?,
        copy: format!("{}/stream0", local.folder()),
    };
    program.run(&local, Work::StreamWrite, 0)?;
    let mut found = compare(&mut program, [ours, &floor], &WRITES)?;
    floor.forget()?;
    ours.unmount(0)?;
    // Random reads must miss the client's cache.
    ours.at.cluster.mount_command(node, ",read_around=16MiB").run()?;
    found.extend(compare(&mut program, [ours, &floor], &READS)?);
    Ok(found)
}

fn compare(program: &mut Program, places: [&dyn Place; 2], lines: &[(&str, Work)]) -> Result<Vec<Measured>, LabError> {
    let mut found = Vec::new();
    for &(name, work) in lines {
        let (sides, mut rounds) = ([Side::of(places[0])?, Side::of(places[1])?], Vec::new());
        for round in 0..=ROUNDS {
            let mut run = |side: &Side<'_>| side.measure(|| program.run(side.place, work, round));
            let (ours @ [own, client, hosts], floor) = (run(&sides[0])?, run(&sides[1])?.iter().sum::<f64>());
            let total = ours.iter().sum::<f64>();
            rounds.push([own, client, hosts, total, floor, total / floor]);
        }
        let (unit, factor) = work.unit();
        for (column, suffix) in ["_program", "_client", "_hosts", "", "_floor", "_over_floor"].into_iter().enumerate() {
            rounds[1..].sort_by(|one, other| one[column].total_cmp(&other[column]));
            let (metric, median) = (format!("cpu_{name}{suffix}"), rounds[1 + ROUNDS / 2][column]);
            found.push(match suffix {
                "_over_floor" => Measured::time(metric, "x", median),
                _ => Measured::cost(metric, unit, median * factor),
            });
        }
    }
    Ok(found)
}
