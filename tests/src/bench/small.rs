//! A dataset of small files, like an image set. Eight threads write it, then read it on another mount in a different
//! order, cold and then cached.
//!
//! Files hold 50 to 150 KiB of incompressible data and are spread over 50 directories. The write time runs until the
//! client has sent all data.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::syncfs;

use super::files::{read, with_cost};
use super::place::{Place, on_other_mount};
use super::report::Measured;
use crate::error::{Context, LabError};
use crate::wait::{self, Seen};

const THREADS: u32 = 8;
const FOLDERS: u32 = 50;
/// Mean file size in bytes.
pub const MEAN_BYTES: u32 = 100 << 10;
/// Timeout for a client to send its buffered work.
const SENT_WITHIN: Duration = Duration::from_secs(60);
/// A prime that permutes the read order: file `n * STRIDE % files` is read in position `n`.
const STRIDE: u64 = 7_919;

/// Writes and reads `files` files.
pub fn measure(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    let root = place.outside(0)?.join("small");
    make_folders(&root)?;
    let write = || {
        let start = Instant::now();
        write_all(&root, files)?;
        File::open(&root).and_then(|root| Ok(syncfs(root)?)).context(|| "sync what was written".to_owned())?;
        wait::until("everything is sent", SENT_WITHIN, || Ok(place.left_to_do()?.map_or(Seen::Yes(()), Seen::NotYet)))?;
        Ok(start.elapsed())
    };
    let mut found = with_cost(place, "small_write", files, write)?;
    on_other_mount(place, |other| {
        let root = other.outside(0)?.join("small");
        for metric in ["small_read_cold", "small_read_cached"] {
            let read = || {
                let start = Instant::now();
                check_all(&root, files)?;
                Ok(start.elapsed())
            };
            found.extend(with_cost(other, metric, files, read)?);
        }
        fs::remove_dir_all(&root).context(|| format!("remove {}", root.display()))
    })?;
    Ok(found)
}

/// Creates the directories of a dataset.
pub fn make_folders(root: &Path) -> Result<(), LabError> {
    (0..FOLDERS).try_for_each(|folder| {
        let folder = root.join(folder.to_string());
        fs::create_dir_all(&folder).context(|| format!("make {}", folder.display()))
    })
}

/// Writes the files of a dataset.
pub fn write_all(root: &Path, files: u32) -> Result<(), LabError> {
    each(root, files, |number, path| File::create(path)?.write_all(&content(number)))
}

/// Reads the files of a dataset in a shuffled order, and checks their data.
pub fn check_all(root: &Path, files: u32) -> Result<(), LabError> {
    each(root, files, |number, _| {
        let number = (u64::from(number) * STRIDE % u64::from(files)) as u32;
        check(number, &path(root, number))
    })
}

fn path(root: &Path, number: u32) -> PathBuf {
    root.join((number % FOLDERS).to_string()).join(number.to_string())
}

/// Runs `step` once on each file, spread over all threads.
fn each(root: &Path, files: u32, step: impl Fn(u32, &Path) -> std::io::Result<()> + Sync) -> Result<(), LabError> {
    let next = AtomicU32::new(0);
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= files {
                return Ok(());
            }
            step(number, &path(root, number))?;
        }
    };
    let ended: Vec<std::io::Result<()>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().expect("a step does not panic")).collect()
    });
    ended.into_iter().collect::<std::io::Result<()>>().context(|| format!("work in {}", root.display()))
}

/// Generates a file's contents, distinct from those of every other file (Marsaglia's xorshift, 2003).
fn content(number: u32) -> Vec<u8> {
    let mut state = u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15) + 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    let words = (MEAN_BYTES / 2 + u32::from_le_bytes(next()[..4].try_into().unwrap_or_default()) % MEAN_BYTES) / 8;
    let mut bytes = vec![0; words as usize * 8];
    bytes.as_chunks_mut::<8>().0.fill_with(&mut next);
    bytes
}

fn check(number: u32, path: &Path) -> std::io::Result<()> {
    let written = content(number);
    if read(path, written.len())? == written {
        Ok(())
    } else {
        Err(std::io::Error::other(format!("{} differs from the data written", path.display())))
    }
}

#[cfg(test)]
#[path = "small_tests.rs"]
mod tests;
