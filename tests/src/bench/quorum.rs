//! The replicated-log ceiling: five replicas that do nothing but append to a log.
//!
//! The leader sends a 4 KiB entry to four followers, and sends the next once a majority of the five has it on disk.
//! Replicas are threads and messages are datagrams. The logs are prewritten files on one disk, so a flush writes only
//! the entry. No filesystem that replicates its metadata this way can make a write durable faster on this machine.

use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::report::Measured;
use crate::error::{Context, LabError};

/// The report label of this ceiling.
pub const LABEL: &str = "quorum_limit";

const FOLLOWERS: usize = 4;
const MAJORITY: usize = 3;
const ENTRY_BYTES: usize = 4096;
/// Entries per log file. The log wraps around at the end.
const ENTRIES: u64 = 1024;
const RUNTIME: Duration = Duration::from_secs(4);
/// Receive timeout. A follower exits if it receives nothing for this long.
const SILENCE: Duration = Duration::from_secs(10);

/// A replica's log.
struct Log(File);

impl Log {
    fn new(path: &Path) -> std::io::Result<Self> {
        let file = File::create(path)?;
        file.write_all_at(&vec![1; ENTRY_BYTES * ENTRIES as usize], 0)?;
        file.sync_all()?;
        Ok(Self(file))
    }

    fn append(&self, number: u64, entry: &[u8]) -> std::io::Result<()> {
        self.0.write_all_at(entry, number % ENTRIES * ENTRY_BYTES as u64)?;
        self.0.sync_data()
    }
}

/// Measures how many entries per second become durable, one at a time, with the log files in `folder`.
pub fn measure(folder: &Path) -> Result<Vec<Measured>, LabError> {
    std::fs::create_dir_all(folder).context(|| format!("make {}", folder.display()))?;
    let rate = lead(folder).context(|| format!("keep a log in {}", folder.display()))?;
    std::fs::remove_dir_all(folder).context(|| format!("remove {}", folder.display()))?;
    Ok(vec![Measured::rate("fsync_4k", "iops", rate)])
}

fn socket() -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(SILENCE))?;
    Ok(socket)
}

fn number(entry: &[u8]) -> u64 {
    entry.first_chunk().map_or(0, |number| u64::from_le_bytes(*number))
}

fn lead(folder: &Path) -> std::io::Result<f64> {
    let (log, leader) = (Log::new(&folder.join("leader"))?, socket()?);
    let mut followers = Vec::new();
    for n in 0..FOLLOWERS {
        followers.push((Log::new(&folder.join(n.to_string()))?, socket()?));
    }
    let addresses: Vec<SocketAddr> =
        followers.iter().map(|(_, socket)| socket.local_addr()).collect::<std::io::Result<_>>()?;
    std::thread::scope(|scope| {
        let to = leader.local_addr()?;
        let threads: Vec<_> =
            followers.iter().map(|(log, socket)| scope.spawn(move || follow(log, socket, to))).collect();
        let (since, mut count, mut entry, mut answer) = (Instant::now(), 0, [7; ENTRY_BYTES], [0; 8]);
        while since.elapsed() < RUNTIME {
            count += 1;
            entry[..8].copy_from_slice(&u64::to_le_bytes(count));
            for address in &addresses {
                leader.send_to(&entry, address)?;
            }
            log.append(count, &entry)?;
            let mut have = 1;
            while have < MAJORITY {
                leader.recv(&mut answer)?;
                // Ignore late acknowledgements of earlier entries.
                have += usize::from(number(&answer) == count);
            }
        }
        let rate = count as f64 / since.elapsed().as_secs_f64();
        // An empty message stops a follower.
        addresses.iter().try_for_each(|address| leader.send_to(&[], address).map(drop))?;
        for thread in threads {
            thread.join().expect("a follower does not panic")?;
        }
        Ok(rate)
    })
}

fn follow(log: &Log, socket: &UdpSocket, leader: SocketAddr) -> std::io::Result<()> {
    let mut entry = [0; ENTRY_BYTES];
    while socket.recv(&mut entry)? > 0 {
        log.append(number(&entry), &entry)?;
        socket.send_to(&entry[..8], leader)?;
    }
    Ok(())
}

#[cfg(test)]
#[path = "quorum_tests.rs"]
mod tests;
