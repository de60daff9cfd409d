//! Rebuilds a drive's index on open. Segments are scanned concurrently, and full ones use the index rows cached in the
//! host's store.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use forebay_direct::{AlignedBuffer, Spares};
use forebay_drive::{Need, Recovered, Scan, SegmentScan, Superblock};

use super::rows::Rows;

/// Segments scanned concurrently. Each scan's reads are sequential, so it takes this many to keep a device busy.
const READERS: usize = 16;

/// Serves a scan's requests from the device and the index store.
struct Source<'a> {
    file: &'a File,
    superblock: &'a Superblock,
    rows: Option<&'a Rows>,
    spares: Spares,
}

/// The result of a scan's request.
enum ScanData {
    Bytes(AlignedBuffer),
    Row(Vec<u8>),
}

impl AsRef<[u8]> for ScanData {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes.as_ref(),
            Self::Row(row) => row,
        }
    }
}

impl Source<'_> {
    /// Returns `None` if the scan needs nothing more, and `Some(None)` if the requested data is unavailable. Unreadable
    /// blocks are treated like any other corruption.
    fn get(&self, need: Need) -> Option<Option<ScanData>> {
        match need {
            Need::Nothing => None,
            Need::Row { segment } => Some(self.rows.and_then(|rows| rows.get(segment)).map(ScanData::Row)),
            Need::Read { segment, offset, bytes } => {
                let mut buffer = self.spares.take(bytes as usize);
                let at = self.superblock.layout.segment_offset(segment) + u64::from(offset);
                let read = self.file.read_exact_at(buffer.as_mut(), at);
                Some(read.is_ok().then_some(ScanData::Bytes(buffer)))
            }
        }
    }

    fn segment(&self, segment: u32) -> SegmentScan {
        let Superblock { layout, drive, .. } = *self.superblock;
        let mut scan = SegmentScan::new(layout, drive, segment, self.rows.is_some());
        while let Some(found) = self.get(scan.need()) {
            scan.feed(found.as_ref().map(AsRef::as_ref));
        }
        scan
    }
}

/// Scans the drive, using the index rows in the host's store, and writes the rows that the store lacks.
pub(super) fn recover(file: &File, superblock: &Superblock, rows: Option<&Rows>) -> Recovered {
    let Superblock { layout, drive, .. } = *superblock;
    let source = Source { file, superblock, rows, spares: Spares::default() };
    let next = AtomicU32::new(0);
    let read_some = || {
        let mine = std::iter::from_fn(|| Some(next.fetch_add(1, Ordering::Relaxed)));
        mine.take_while(|segment| *segment < layout.segments).map(|segment| source.segment(segment)).collect::<Vec<_>>()
    };
    let parts = thread::scope(|scope| {
        let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(read_some)).collect();
        readers.into_iter().flat_map(|reader| reader.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    });
    let mut scan = Scan::of(layout, drive, parts);
    while let Some(found) = source.get(scan.need()) {
        scan.feed(found.as_ref().map(AsRef::as_ref));
    }
    let recovered = scan.finish();
    if let Some(rows) = rows {
        recovered.rows().for_each(|row| rows.put(row));
    }
    recovered
}
