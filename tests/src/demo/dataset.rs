//! Generates datasets from a seed and writes them to the cold tier, with a separate checksum list.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;

use crate::error::{Context, LabError};

/// Files per directory of a dataset.
const FOLDER_FILES: u32 = 100;

/// The parameters of a dataset.
#[derive(Clone, Copy, Debug)]
pub struct Recipe {
    /// The seed, which determines all contents.
    pub seed: u64,
    /// Number of small files, of 1 B to 16 KiB each.
    pub small_files: u32,
    /// Size of the one large file, in MiB.
    pub large_mib: u64,
}

/// The size of a generated dataset.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Made {
    /// Number of files.
    pub files: u64,
    /// Total size in bytes.
    pub bytes: u64,
}

impl Recipe {
    /// Writes the dataset under `dir`, and its checksums to `sums` in `sha256sum` format.
    pub fn lay(&self, dir: &Path, sums: &Path) -> Result<Made, LabError> {
        let write = || -> std::io::Result<Made> {
            let mut numbers = Numbers(self.seed);
            let mut made = Made { files: 0, bytes: 0 };
            for number in 0..self.small_files {
                let folder = dir.join(format!("part-{:02}", number / FOLDER_FILES));
                fs::create_dir_all(&folder)?;
                let size = 1 + numbers.draw() % (16 << 10);
                numbers.fill(&folder.join(format!("sample-{number:05}.bin")), size)?;
                made = Made { files: made.files + 1, bytes: made.bytes + size };
            }
            let size = self.large_mib << 20;
            numbers.fill(&dir.join("large.bin"), size)?;
            Ok(Made { files: made.files + 1, bytes: made.bytes + size })
        };
        let made = write().context(|| format!("make a dataset in {}", dir.display()))?;
        list_checksums(dir, sums)?;
        Ok(made)
    }
}

/// Writes the checksums of all files below `dir`, by path, into `sums`.
pub fn list_checksums(dir: &Path, sums: &Path) -> Result<(), LabError> {
    let script = "find . -type f -printf '%P\\n' | sort | xargs -d '\\n' -r sha256sum";
    let output = Command::new("/bin/bash")
        .args(["-euo", "pipefail", "-c", script])
        .current_dir(dir)
        .output()
        .context(|| format!("checksum the files of {}", dir.display()))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(LabError::Lab(format!("could not checksum the files of {}: {said}", dir.display())));
    }
    fs::write(sums, output.stdout).context(|| format!("write {}", sums.display()))
}

/// A seeded pseudorandom number generator.
pub struct Numbers(pub u64);

impl Numbers {
    /// The next number.
    pub fn draw(&mut self) -> u64 {
        // splitmix64
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns `size` pseudorandom bytes.
    pub fn bytes(&mut self, size: usize) -> Vec<u8> {
        let mut words = vec![[0; 8]; size.div_ceil(8)];
        for word in &mut words {
            *word = self.draw().to_le_bytes();
        }
        let mut bytes = words.into_flattened();
        bytes.truncate(size);
        bytes
    }

    /// Creates a file of `size` pseudorandom bytes.
    pub fn fill(&mut self, path: &Path, size: u64) -> std::io::Result<()> {
        const PIECE_BYTES: usize = 1 << 20;
        let mut out = File::create_new(path)?;
        let mut starts = (0..size).step_by(PIECE_BYTES);
        starts.try_for_each(|start| out.write_all(&self.bytes(PIECE_BYTES.min((size - start) as usize))))
    }
}

#[cfg(test)]
#[path = "dataset_tests.rs"]
mod tests;
