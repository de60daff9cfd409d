//! The applications of the bypass benchmark. They run on a node as `forebay-bench --workload ...`, so that a library
//! can be preloaded into them, and print their own CPU time and a checksum of what they read or wrote.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use crc_fast::{CrcAlgorithm, Digest};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::demo::dataset::Numbers;

/// The first argument of `forebay-bench` that selects this module.
pub const FLAG: &str = "--workload";
/// The size of each write of a checkpoint.
pub const WRITE_BYTES: usize = 16 << 20;
/// The buffer for reads; larger than any file of the dataset.
const READ_BYTES: usize = 256 << 10;

/// What a workload prints.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// User and system CPU time of the timed part.
    pub cpu_seconds: f64,
    /// CRC-32C of all data, in order.
    pub crc: u64,
}

/// Runs `read DIR LIST PASSES`, `evict DIR LIST`, `write FILE WRITES` or `checksum FILE`. `LIST` has a path below `DIR`
/// on each line.
pub fn run(arguments: &[String]) -> io::Result<Outcome> {
    let number = |text: &str| text.parse::<u32>().map_err(io::Error::other);
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let cpu_seconds = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["read", dir, list, passes] => {
            let (list, passes, mut buffer) = (std::fs::read_to_string(list)?, number(passes)?, vec![0; READ_BYTES]);
            let paths: Vec<_> = list.lines().map(|name| Path::new(dir).join(name)).collect();
            let mut all = (0..passes).flat_map(|_| &paths);
            timed(|| all.try_for_each(|path| read(path, &mut buffer, &mut digest)))?
        }
        ["evict", dir, list] => {
            let list = std::fs::read_to_string(list)?;
            timed(|| list.lines().try_for_each(|name| evict(&Path::new(dir).join(name))))?
        }
        ["write", path, writes] => write(Path::new(path), number(writes)?, &mut digest)?,
        ["checksum", path] => timed(|| read(Path::new(path), &mut vec![0; WRITE_BYTES], &mut digest))?,
        _ => return Err(io::Error::other(format!("unknown workload {arguments:?}"))),
    };
    Ok(Outcome { cpu_seconds, crc: digest.finalize() })
}

pub(super) fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
    let now = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(std::time::Duration::from);
    let start = now()?;
    work()?;
    Ok((now()? - start).as_secs_f64())
}

/// The calls that Python makes for `open(path, "rb").read()`.
fn read(path: &Path, buffer: &mut [u8], digest: &mut Digest) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut left = file.metadata()?.len();
    loop {
        match file.read(buffer)? {
            0 if left == 0 => return Ok(()),
            0 => return Err(io::Error::other(format!("{} ends {left} bytes early", path.display()))),
            count => {
                digest.update(&buffer[..count]);
                left = left.saturating_sub(count as u64);
            }
        }
    }
}

/// Drops a file's pages from the page cache, and leaves its name and inode cached.
fn evict(path: &Path) -> io::Result<()> {
    Ok(posix_fadvise(File::open(path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

/// Writes and syncs a checkpoint that cannot be compressed. Generating and summing its data is not timed.
fn write(path: &Path, writes: u32, digest: &mut Digest) -> io::Result<f64> {
    let mut numbers = Numbers(u64::from(writes));
    let mut block: Vec<u8> = (0..WRITE_BYTES / 8).flat_map(|_| numbers.draw().to_le_bytes()).collect();
    let (mut file, mut seconds) = (File::create_new(path)?, 0.0);
    for number in 0..writes {
        block[..4].copy_from_slice(&number.to_le_bytes());
        digest.update(&block);
        seconds += timed(|| file.write_all(&block))?;
    }
    Ok(seconds + timed(|| file.sync_all())?)
}
