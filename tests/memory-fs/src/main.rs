//! Serves an in-memory filesystem at a mountpoint, with the same FUSE settings as Forebay's mount.
//!
//! Usage: `forebay-memory-fs [--far | --floor DIR] MOUNTPOINT`. With `--far`, read data passes through a TCP connection.
//! With `--floor`, file data is erasure-coded on six drive files in `DIR`. After an unmount the filesystem is mounted
//! again immediately with its contents intact, so a benchmark can unmount it to drop the kernel's caches. The contents
//! are lost when the process exits.
#![forbid(unsafe_code)]

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use forebay_fuse::Settings;
use forebay_fuse::abi::codes::init;
use forebay_memory_fs::{Floor, FuseAdapter};

/// How long the kernel may cache entries and attributes, as it would under a lease.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args_os().skip(1).peekable();
    let far = args.next_if(|arg| arg == "--far").is_some();
    let floor = args.next_if(|arg| arg == "--floor").and_then(|_| args.next()).map(PathBuf::from);
    let mountpoint: PathBuf = args.next().ok_or("usage: forebay-memory-fs [--far | --floor DIR] MOUNTPOINT")?.into();
    std::fs::create_dir_all(&mountpoint).map_err(|error| format!("make {}: {error}", mountpoint.display()))?;
    let filesystem = match floor {
        Some(dir) => FuseAdapter::on(Floor::start(&dir)?, CACHE_TIMEOUT),
        None if far => FuseAdapter::far(CACHE_TIMEOUT),
        None => FuseAdapter::new(CACHE_TIMEOUT),
    };
    let settings = Settings::default();
    let flags = settings.flags | init::DONT_MASK | init::DO_READDIRPLUS | init::READDIRPLUS_AUTO;
    let settings = Settings { flags, ..settings };
    loop {
        let session = FuseAdapter::mount(filesystem.clone(), &mountpoint, settings);
        session.ended.await??;
    }
}
