//! Sequential, random and synchronous I/O benchmarks, run with fio.

use std::time::Duration;

use serde_json::Value;

use super::cost::{self, WorkUnit};
use super::place::{Place, on_other_mount};
use super::report::Measured;
use super::{quiet, small};
use crate::error::{Context, LabError};

const DEADLINE: Duration = Duration::from_secs(600);
/// Size of the file that is streamed, written at random and read from the client's cache.
const SIZE: &str = "--size=256M";
/// The name of the test file in the benchmark directory.
const FILE: &str = "bench.fio";
/// The file for cold random reads. It is twice the largest default size of the client's read-around cache.
const BEYOND_CACHES: [&str; 2] = ["--filename=beyond-caches.fio", "--size=2G"];
const IOPS: &str = "iops";
const RUNTIME: [&str; 2] = ["--time_based", "--runtime=5"];
const FOUR_BY_EIGHT: [&str; 4] = ["--ioengine=libaio", "--numjobs=4", "--iodepth=8", "--direct=1"];

/// Removes the test file. Overwriting a fragmented file would add the cost of freeing its extents to the next metric.
pub fn remove(place: &dyn Place) -> Result<(), LabError> {
    place.shell(&format!("rm -f {}/{FILE}", place.folder()))?;
    quiet::wait(place, &place.rest()).map(drop)
}

/// Writes one large file, and reads it twice on another mount: cold, and then from that client's caches.
pub fn sequential(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let mut found = streamed(place, "seq_write_1m", "write", &["--rw=write", "--bs=1M", SIZE, "--end_fsync=1"])?;
    on_other_mount(place, |other| {
        found.extend(streamed(other, "seq_read_1m_cold", "read", &["--rw=read", "--bs=1M", SIZE])?);
        found.extend(streamed(other, "seq_read_1m_cached", "read", &["--rw=read", "--bs=1M", SIZE, "--invalidate=0"])?);
        Ok(())
    })?;
    Ok(found)
}

/// The report label of the drives' ceiling.
pub const DRIVES: &str = "drives_limit";

/// Measures the write ceiling of six drives with 4+2 erasure coding. The I/O pattern is Forebay's: 256 KiB chunks plus
/// one block each, written to preallocated files and flushed after every fourth chunk. No filesystem with the same
/// redundancy can write faster on this machine.
pub fn drives(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let files = ["--filename_format=drive.$jobnum", "--numjobs=6", "--size=128M", "--fallocate=posix"];
    let how = ["--rw=write", "--bs=260k", "--direct=1", "--fdatasync=4"];
    let said = run_in(place, &files, &how)?;
    place.shell(&format!("rm -f {}/drive.*", place.folder()))?;
    let data = mib_per_s(&said, "write") * 4.0 / 6.0;
    let files = data * f64::from(1 << 20) / f64::from(small::MEAN_BYTES);
    Ok(vec![Measured::rate("seq_write_1m", "MiB/s", data), Measured::rate("small_write", "ops/s", files)])
}

/// Measures sequential throughput and its costs. `way` is `read` or `write`.
fn streamed(place: &dyn Place, metric: &str, way: &str, options: &[&str]) -> Result<Vec<Measured>, LabError> {
    let work =
        || run(place, options).map(|said| (mib_per_s(&said, way), said[way]["io_bytes"].as_f64().unwrap_or(0.0)));
    let (rate, costs) = cost::with(place, metric, WorkUnit::Byte, work)?;
    Ok([vec![Measured::rate(metric, "MiB/s", rate)], costs].concat())
}

/// Random 4 KiB reads and writes with `O_DIRECT`.
pub fn random(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let mut found = random_cold(place)?;
    run(place, &["--rw=write", "--bs=1M", SIZE, "--end_fsync=1"])?;
    found.extend(read_one_by_one(place, "rand_read_4k_qd1_cached", &[SIZE])?);
    found.extend(read_concurrently(place, "rand_read_4k_4x8_cached", &[SIZE])?);
    let write = [&["--rw=randwrite", "--bs=4k", SIZE][..], &FOUR_BY_EIGHT, &RUNTIME].concat();
    found.extend(operated(place, "rand_write_4k_4x8", "write", &write)?.1);
    Ok(found)
}

/// Random 4 KiB reads of a file that another client wrote and that no client cache can hold.
pub fn random_cold(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    run(place, &[&["--rw=write", "--bs=1M", "--refill_buffers", "--end_fsync=1"][..], &BEYOND_CACHES].concat())?;
    quiet::wait(place, &place.rest())?;
    let mut found = on_other_mount(place, |other| read_one_by_one(other, "rand_read_4k_qd1", &BEYOND_CACHES))?;
    found.extend(on_other_mount(place, |other| read_concurrently(other, "rand_read_4k_4x8", &BEYOND_CACHES))?);
    place.shell(&format!("rm {}/beyond-caches.fio", place.folder()))?;
    quiet::wait(place, &place.rest())?;
    Ok(found)
}

/// Measures random reads at depth 1, with their 99th percentile. `file` has the options that select the file.
fn read_one_by_one(place: &dyn Place, metric: &str, file: &[&str]) -> Result<Vec<Measured>, LabError> {
    let options = [&["--rw=randread", "--bs=4k", "--direct=1"][..], file, &RUNTIME].concat();
    let (said, mut found) = operated(place, metric, "read", &options)?;
    let p99_ns = said["read"]["clat_ns"]["percentile"]["99.000000"].as_f64().unwrap_or(0.0);
    found.push(Measured::time(format!("{metric}_p99"), "us", p99_ns / 1000.0));
    Ok(found)
}

/// Measures random reads by four jobs of depth 8.
fn read_concurrently(place: &dyn Place, metric: &str, file: &[&str]) -> Result<Vec<Measured>, LabError> {
    let options = [&["--rw=randread", "--bs=4k"][..], file, &FOUR_BY_EIGHT, &RUNTIME].concat();
    Ok(operated(place, metric, "read", &options)?.1)
}

/// Makes `count` random 4 KiB reads of a file, 32 at a time. Returns the processor time of fio's job.
pub fn program_seconds_at_depth_32(place: &dyn Place, name: &str, count: usize) -> Result<f64, LabError> {
    let (file, count) = (format!("--filename={name}"), format!("--number_ios={count}"));
    let batches = ["--ioengine=libaio", "--iodepth=32", "--iodepth_batch=32", "--iodepth_batch_complete_min=32"];
    let said = run(place, &[&["--rw=randread", "--bs=4k", "--direct=1", &file, &count][..], &batches].concat())?;
    let [user, system, ms] = ["usr_cpu", "sys_cpu", "job_runtime"].map(|name| said[name].as_f64().unwrap_or(0.0));
    Ok((user + system) / 100.0 * ms / 1000.0)
}

/// Returns fio's report, and the IOPS with their costs. `way` is `read` or `write`.
fn operated(place: &dyn Place, metric: &str, way: &str, options: &[&str]) -> Result<(Value, Vec<Measured>), LabError> {
    let count = |said: Value| {
        let operations = said[way]["total_ios"].as_f64().unwrap_or(0.0);
        (said, operations)
    };
    let (said, costs) = cost::with(place, metric, WorkUnit::Operation, || run(place, options).map(count))?;
    let rate = Measured::rate(metric, IOPS, iops(&said, way));
    Ok((said, [vec![rate], costs].concat()))
}

/// Size of the large test file, which far exceeds the caches.
const MUCH: &str = "--size=1G";

/// Writes the large file sequentially.
pub fn write_much(place: &dyn Place) -> Result<(), LabError> {
    run(place, &["--rw=write", "--bs=1M", MUCH, "--end_fsync=1"]).map(drop)
}

/// Overwrites each 4 KiB block of the large file in random order.
pub fn write_all_at_random(place: &dyn Place) -> Result<(), LabError> {
    let how = ["--rw=randwrite", "--bs=4k", MUCH, "--ioengine=libaio", "--iodepth=8", "--direct=1", "--end_fsync=1"];
    run(place, &how).map(drop)
}

/// Reads the large file sequentially for 4 s. Returns MiB/s.
pub fn stream_briefly(place: &dyn Place) -> Result<f64, LabError> {
    Ok(mib_per_s(&run(place, &["--rw=read", "--bs=1M", MUCH, "--runtime=4"])?, "read"))
}

/// Reads the whole large file sequentially. Returns MiB/s.
pub fn stream_much(place: &dyn Place) -> Result<f64, LabError> {
    Ok(mib_per_s(&run(place, &["--rw=read", "--bs=1M", MUCH])?, "read"))
}

/// Reads random 4 KiB blocks of the file that [`write_much`] wrote. Returns IOPS.
pub fn random_reads(place: &dyn Place) -> Result<f64, LabError> {
    let read = run(place, &[&["--rw=randread", "--bs=4k", MUCH][..], &FOUR_BY_EIGHT, &RUNTIME].concat())?;
    Ok(iops(&read, "read"))
}

/// Random 4 KiB writes with an `fsync` after each.
pub fn synchronous(place: &dyn Place) -> Result<Vec<Measured>, LabError> {
    let options = [&["--rw=randwrite", "--bs=4k", "--size=16M", "--fsync=1"][..], &RUNTIME].concat();
    Ok(operated(place, "fsync_4k", "write", &options)?.1)
}

fn mib_per_s(value: &Value, way: &str) -> f64 {
    value[way]["bw_bytes"].as_f64().unwrap_or(0.0) / f64::from(1 << 20)
}

fn iops(value: &Value, way: &str) -> f64 {
    value[way]["iops"].as_f64().unwrap_or(0.0)
}

/// Runs fio on the test file, unless `options` name another. Returns the report of its only job group.
fn run(place: &dyn Place, options: &[&str]) -> Result<Value, LabError> {
    let named = options.iter().any(|option| option.starts_with("--filename"));
    run_in(place, if named { &["--fallocate=none"] } else { &["--filename", FILE, "--fallocate=none"] }, options)
}

/// Like [`run`], on other files.
fn run_in(place: &dyn Place, files: &[&str], options: &[&str]) -> Result<Value, LabError> {
    let engine =
        if options.iter().any(|option| option.starts_with("--ioengine")) { None } else { Some("--ioengine=psync") };
    let command = place.clients()[0].command("fio").args(["--name=bench", "--output-format=json", "--group_reporting"]);
    let command = command.args(files).args(engine).args(options);
    let line = command.line();
    let said = command.current_dir(place.folder()).deadline(DEADLINE).run()?;
    // Warnings come before the JSON.
    let json = said.find('{').map_or("", |begin| &said[begin..]);
    let report: Value = serde_json::from_str(json).context(|| format!("parse the output of `{line}`: {said}"))?;
    match report["jobs"][0]["error"].as_i64() {
        Some(0) => Ok(report["jobs"][0].clone()),
        error => Err(LabError::Lab(format!("failed at `{line}`, error {error:?}"))),
    }
}
