//! One shuffled epoch: eight threads on a new mount of another client read files of 100 KiB in one directory.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use super::files::{read, with_cost};
use super::place::{Place, on_other_mount};
use super::report::Measured;
use crate::demo::dataset::Numbers;
use crate::error::{Context, LabError};

const THREADS: usize = 8;
const FILE_BYTES: usize = 100 << 10;

/// Writes `files` files one after the other, and measures reading each of them once.
pub fn measure(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    // Each file starts at another byte, so that checking it costs only a comparison.
    let data = Numbers(100).bytes(FILE_BYTES + files as usize);
    let content = |number: usize| &data[number..number + FILE_BYTES];
    let mut order: Vec<usize> = (0..files as usize).collect();
    let root = place.outside(0)?.join("shuffled");
    fs::create_dir(&root)
        .and_then(|()| order.iter().try_for_each(|number| fs::write(root.join(number.to_string()), content(*number))))
        .context(|| format!("fill {}", root.display()))?;
    place.forget()?;
    order.sort_by_key(|number| BuildHasherDefault::<DefaultHasher>::default().hash_one(number));
    on_other_mount(place, |other| {
        let (root, next) = (other.outside(0)?.join("shuffled"), AtomicUsize::new(0));
        let work = || -> io::Result<()> {
            while let Some(&number) = order.get(next.fetch_add(1, Ordering::Relaxed)) {
                if read(&root.join(number.to_string()), FILE_BYTES)? != content(number) {
                    return Err(io::Error::other(format!("file {number} differs from the data written")));
                }
            }
            Ok(())
        };
        let found = with_cost(other, "shuffled_read", files, || {
            let start = Instant::now();
            let ended: io::Result<()> = std::thread::scope(|scope| {
                let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
                threads.into_iter().try_for_each(|thread| thread.join().expect("a reader does not panic"))
            });
            ended.context(|| format!("read {}", root.display()))?;
            Ok(start.elapsed())
        })?;
        fs::remove_dir_all(&root).context(|| format!("remove {}", root.display()))?;
        Ok(found)
    })
}
