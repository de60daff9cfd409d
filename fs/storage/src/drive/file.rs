//! Creates, locks and validates the file or block device of a drive.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use forebay_direct::AlignedBuffer;
use forebay_drive::{Layout, Recovered, SUPERBLOCK_OFFSETS, Superblock, SuperblockError};
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::{DriveId, Uuid, device};

use super::error::OpenError;

/// How long to wait for the lock of a killed process. The kernel releases its io_uring files shortly after it exits.
const CLEANUP_WAIT: Duration = Duration::from_secs(5);

/// Parameters of a new drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewDrive {
    /// Size in bytes. For a block device, at most the device's size; 0 means the whole device.
    pub size_bytes: u64,
    /// Segment size in bytes, a power of two of at least 1 MiB. `None` chooses it from the drive's size.
    pub segment_bytes: Option<u64>,
    /// The drive's identity, a random and unique UUID.
    pub drive: Uuid,
    /// The cluster, or [`Uuid::NIL`] where it is not known yet.
    pub cluster: Uuid,
    /// The drive's id in the cluster, or 0 if it is not known yet.
    pub drive_id: DriveId,
}

/// Creates a drive at `path`, which is either a new file or an empty block device. A file's space is preallocated.
///
/// # Errors
/// The file exists or the device is not empty, the size is too small, or a system call fails.
pub fn create(path: &Path, new: &NewDrive) -> Result<Superblock, OpenError> {
    let is_device = std::fs::metadata(path).is_ok_and(|meta| meta.file_type().is_block_device());
    let size_bytes = match new.size_bytes {
        0 if is_device => size_of(&open_to_read(path)?, path)?,
        given => given,
    };
    let layout = match new.segment_bytes {
        Some(segment_bytes) => Layout::new(size_bytes, segment_bytes),
        None => Layout::choose(size_bytes),
    }
    .map_err(|reason| OpenError::Layout { path: path.to_owned(), reason })?;
    let file = claim(path, !is_device)?;
    let failed = |action| move |source| OpenError::Io { path: path.to_owned(), action, source };
    if is_device {
        if read_superblocks(&file).is_ok() {
            return Err(OpenError::Exists { path: path.to_owned() });
        }
        check_size(&file, path, layout.device_bytes())?;
        if !is_blank(&file, size_of(&file, path)?).map_err(failed("read what is on it"))? {
            return Err(OpenError::NotEmpty { path: path.to_owned() });
        }
    } else {
        forebay_direct::allocate(&file, layout.device_bytes()).map_err(failed("reserve its space"))?;
    }
    let NewDrive { cluster, drive, drive_id, .. } = *new;
    let superblock = Superblock { cluster, drive, drive_id, layout, starts: 0 };
    for (segment, head) in Recovered::first_headers(layout, new.drive) {
        let head = AlignedBuffer::of(&[&head]);
        file.write_all_at(head.as_ref(), layout.segment_offset(segment)).map_err(failed("write a segment header"))?;
    }
    file.sync_all().map_err(failed("flush"))?;
    write_superblocks(&file, &superblock).map_err(failed("write the superblock"))?;
    if let Some(folder) = path.parent().filter(|_| !is_device) {
        let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed("flush its folder"))?;
    }
    Ok(superblock)
}

/// Checks that the block device at `path` is not mounted, and is not part of a volume, an array or swap space.
///
/// # Errors
/// The kernel has given the device to another user, or it cannot be opened.
pub fn check_unclaimed(path: &Path) -> Result<(), OpenError> {
    match File::options().read(true).custom_flags(libc::O_EXCL).open(path) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(OpenError::Claimed { path: path.to_owned() }),
        Err(source) => Err(OpenError::Io { path: path.to_owned(), action: "open it", source }),
    }
}

/// Reads the superblock of the drive at `path`. The drive may be in use.
///
/// # Errors
/// There is no drive, or it cannot be read.
pub fn inspect(path: &Path) -> Result<Superblock, OpenError> {
    superblock(&open_to_read(path)?, path)
}

/// Checks a drive that is in use. It holds no lock.
pub struct SuperblockReader {
    file: File,
    path: PathBuf,
    expected: Superblock,
}

impl SuperblockReader {
    /// Opens the drive whose superblock is `expected`.
    ///
    /// # Errors
    /// The drive cannot be opened.
    pub fn open(path: &Path, expected: Superblock) -> Result<Self, OpenError> {
        Ok(Self { file: open_to_read(path)?, path: path.to_owned(), expected })
    }

    /// Reads the superblock from the device.
    ///
    /// # Errors
    /// The drive cannot be read, or has been truncated or overwritten.
    pub fn check(&self) -> Result<(), OpenError> {
        check_size(&self.file, &self.path, self.expected.layout.device_bytes())?;
        if superblock(&self.file, &self.path)? == self.expected {
            return Ok(());
        }
        let source = io::Error::other("it was replaced while in use; restart the host");
        Err(OpenError::Io { path: self.path.clone(), action: "trust the superblock", source })
    }
}

/// Assigns a drive that belongs to no cluster to `cluster`. A drive that already has this cluster and id is unchanged.
///
/// # Errors
/// The drive belongs to another cluster, is in use, or cannot be written.
pub fn adopt(path: &Path, cluster: Uuid, drive_id: DriveId) -> Result<Superblock, OpenError> {
    let file = claim(path, false)?;
    let old = superblock(&file, path)?;
    let new = Superblock { cluster, drive_id, ..old };
    if old.cluster != Uuid::NIL && old != new {
        return Err(OpenError::WrongCluster { path: path.to_owned(), found: old.cluster, wanted: cluster });
    }
    let failed = |source| OpenError::Io { path: path.to_owned(), action: "write the superblock", source };
    write_superblocks(&file, &new).map_err(failed)?;
    Ok(new)
}

/// Opens, locks and validates the drive at `path`, and increments its start count. This also makes all earlier writes
/// durable. No other program can claim the drive while the file is open.
pub(super) fn open(path: &Path, cluster: Option<Uuid>) -> Result<(File, Superblock), OpenError> {
    let file = claim(path, false)?;
    let superblock = superblock(&file, path)?;
    match cluster {
        Some(wanted) if wanted != superblock.cluster => {
            return Err(OpenError::WrongCluster { path: path.to_owned(), found: superblock.cluster, wanted });
        }
        _ => {}
    }
    check_size(&file, path, superblock.layout.device_bytes())?;
    let superblock = Superblock { starts: superblock.starts + 1, ..superblock };
    let failed = |source| OpenError::Io { path: path.to_owned(), action: "write the superblock", source };
    write_superblocks(&file, &superblock).map_err(failed)?;
    Ok((file, superblock))
}

fn is_blank(file: &File, size_bytes: u64) -> io::Result<bool> {
    device::is_blank(size_bytes, |at, len| {
        let mut part = AlignedBuffer::zeroed(len);
        file.read_exact_at(part.as_mut(), at).map(|()| part)
    })
}

fn open_error(path: &Path, new: bool, source: io::Error) -> OpenError {
    match source.kind() {
        io::ErrorKind::AlreadyExists => OpenError::Exists { path: path.to_owned() },
        io::ErrorKind::NotFound if !new => OpenError::Missing { path: path.to_owned() },
        _ => OpenError::Io { path: path.to_owned(), action: "open it", source },
    }
}

/// Opens a drive without write access, because udev probes a device again whenever a writer closes it.
fn open_to_read(path: &Path) -> Result<File, OpenError> {
    let open = |flags| File::options().read(true).custom_flags(flags).open(path);
    let opened = match open(libc::O_DIRECT) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => open(0),
        opened => opened,
    };
    opened.map_err(|source| open_error(path, false, source))
}

/// Opens a drive for writing, and keeps other writers out for as long as the file is open.
fn claim(path: &Path, new: bool) -> Result<File, OpenError> {
    if std::fs::metadata(path).is_ok_and(|meta| meta.file_type().is_block_device()) {
        return claim_device(path);
    }
    let file = forebay_direct::open(path, new).map_err(|source| open_error(path, new, source))?;
    lock(&file, path)?;
    Ok(file)
}

/// Claims a block device with `O_EXCL`, which `mkfs` and `mount` respect under any of its names.
///
/// Its lock is shared, so that udev can still probe it. That keeps out earlier releases, which rely on the lock alone.
fn claim_device(path: &Path) -> Result<File, OpenError> {
    let until = Instant::now() + CLEANUP_WAIT;
    loop {
        let opened = File::options().read(true).write(true).custom_flags(libc::O_DIRECT | libc::O_EXCL).open(path);
        let refusal = match opened {
            Ok(file) => match file.try_lock_shared() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) => {
                    OpenError::InUse { path: path.to_owned(), process: lock_holder(&file) }
                }
                Err(TryLockError::Error(source)) => {
                    return Err(OpenError::Io { path: path.to_owned(), action: "lock it", source });
                }
            },
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => match lock_holder(&open_to_read(path)?) {
                Some(process) => OpenError::InUse { path: path.to_owned(), process: Some(process) },
                None => OpenError::Claimed { path: path.to_owned() },
            },
            Err(source) => return Err(open_error(path, false, source)),
        };
        // A killed process keeps its claim for a moment, and the kernel does not say when that ends.
        if Instant::now() >= until {
            return Err(refusal);
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn lock(file: &File, path: &Path) -> Result<(), OpenError> {
    let until = Instant::now() + CLEANUP_WAIT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(source)) => {
                return Err(OpenError::Io { path: path.to_owned(), action: "lock it", source });
            }
            Err(TryLockError::WouldBlock) => {
                let process = lock_holder(file);
                if process.is_some_and(is_running) || Instant::now() >= until {
                    return Err(OpenError::InUse { path: path.to_owned(), process });
                }
                // There is no notification when the kernel releases the lock, so poll.
                thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

/// Whether a process is still running. A zombie still has its id, but no `exe` link.
fn is_running(process: u32) -> bool {
    let program = std::fs::read_link(format!("/proc/{process}/exe"));
    !program.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Finds the process that holds the file's lock in `/proc/locks`.
fn lock_holder(file: &File) -> Option<u32> {
    let inode = file.metadata().ok()?.ino().to_string();
    let table = std::fs::read_to_string("/proc/locks").ok()?;
    holder_in(&table, &inode)
}

/// Parses lines like `7: FLOCK  ADVISORY  WRITE 4711 fe:00:1234 0 EOF`, which have the process, then device and inode.
fn holder_in(table: &str, inode: &str) -> Option<u32> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (kind, process, place) = (fields.get(1)?, fields.get(4)?, fields.get(5)?);
        (*kind == "FLOCK" && place.rsplit(':').next() == Some(inode)).then(|| process.parse().ok()).flatten()
    })
}

fn superblock(file: &File, path: &Path) -> Result<Superblock, OpenError> {
    read_superblocks(file).map_err(|error| match error {
        SuperblockFault::Io(source) => OpenError::Io { path: path.to_owned(), action: "read the superblock", source },
        SuperblockFault::Superblock(reason) => OpenError::Superblock { path: path.to_owned(), reason },
    })
}

enum SuperblockFault {
    Io(io::Error),
    Superblock(SuperblockError),
}

/// Returns the newer valid superblock copy. If neither is valid, returns the error of the first that looks like a
/// superblock.
fn read_superblocks(file: &File) -> Result<Superblock, SuperblockFault> {
    let mut best: Option<Superblock> = None;
    let mut worst = SuperblockError::NotADrive;
    for at in SUPERBLOCK_OFFSETS {
        let mut block = AlignedBuffer::zeroed(BLOCK_BYTES);
        match file.read_exact_at(block.as_mut(), at) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => continue,
            Err(error) => return Err(SuperblockFault::Io(error)),
        }
        match Superblock::decode(block.as_ref()) {
            Ok(found) if best.is_none_or(|best| best.starts < found.starts) => best = Some(found),
            Ok(_) => {}
            Err(error) if worst == SuperblockError::NotADrive => worst = error,
            Err(_) => {}
        }
    }
    best.ok_or(SuperblockFault::Superblock(worst))
}

/// Writes and flushes one copy at a time, so that one of them is always intact.
fn write_superblocks(file: &File, superblock: &Superblock) -> io::Result<()> {
    let block = AlignedBuffer::of(&[&superblock.encode()]);
    for at in SUPERBLOCK_OFFSETS {
        file.write_all_at(block.as_ref(), at)?;
        file.sync_all()?;
    }
    Ok(())
}

fn size_of(file: &File, path: &Path) -> Result<u64, OpenError> {
    let failed = |source| OpenError::Io { path: path.to_owned(), action: "find its size", source };
    let meta = file.metadata().map_err(failed)?;
    if !meta.file_type().is_block_device() {
        return Ok(meta.len());
    }
    // A block device's metadata has no size, so seek to its end.
    io::Seek::seek(&mut &*file, io::SeekFrom::End(0)).map_err(failed)
}

fn check_size(file: &File, path: &Path, wanted_bytes: u64) -> Result<(), OpenError> {
    let found_bytes = size_of(file, path)?;
    if found_bytes < wanted_bytes {
        return Err(OpenError::Truncated { path: PathBuf::from(path), found_bytes, wanted_bytes });
    }
    Ok(())
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
