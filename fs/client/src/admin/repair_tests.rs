use forebay_types::DriveId;

use super::*;
use crate::stripe::tests::{Bench, Fault, GEOMETRY};

fn repairer(bench: &Bench) -> ChunkRepairer {
    ChunkRepairer { stripes: bench.stripes.clone() }
}

async fn repair(bench: &Bench, missing: &[usize]) -> RepairOutcome {
    let missing = missing.iter().map(|index| *index as u8).collect();
    let repair =
        RepairRequest { stripe: bench.at.stripe, geometry: GEOMETRY, chunk_bytes: bench.at.chunk_bytes, missing };
    let map = bench.stripes.cluster.known_map().unwrap();
    repairer(bench).repair(&map, &repair).await
}

/// The chunk as stored on a drive.
fn on(bench: &Bench, drive: DriveId, index: usize) -> Option<Bytes> {
    bench.drives.chunks.lock().unwrap().get(&(drive, bench.at.stripe, index as u8)).cloned()
}

#[tokio::test]
async fn lost_chunks_are_rebuilt_on_the_new_drives() {
    for set in [vec![0], vec![5], vec![0, 1], vec![3, 4], vec![4, 5]] {
        let bench = Bench::new().await;
        let wanted: Vec<Bytes> = set.iter().map(|index| on(&bench, bench.group[*index], *index).unwrap()).collect();
        let new = bench.give(&set);
        bench.down(&set.iter().map(|index| bench.group[*index]).collect::<Vec<_>>());
        let done = repair(&bench, &set).await;
        assert_eq!(done.failure, None);
        let proven: Vec<(DriveId, u8)> = done.receipts.iter().map(|receipt| (receipt.drive, receipt.index)).collect();
        assert_eq!(proven, new.iter().zip(&set).map(|(drive, index)| (*drive, *index as u8)).collect::<Vec<_>>());
        for ((drive, index), wanted) in new.iter().zip(&set).zip(&wanted) {
            assert_eq!(on(&bench, *drive, *index).as_ref(), Some(wanted), "chunk {index} of {set:?}");
        }
        // Repeating the repair changes nothing.
        assert_eq!(repair(&bench, &set).await.receipts.len(), set.len());
        assert!(bench.read(0, bench.data.len()).await.is_ok_and(|bytes| bytes == bench.data));
    }
}

#[tokio::test]
async fn drained_chunk_is_copied_unless_corrupt() {
    for fault in [None, Some(Fault::Flips), Some(Fault::WrongSums), Some(Fault::Empty), Some(Fault::Broken)] {
        let bench = Bench::new().await;
        let wanted = on(&bench, bench.group[2], 2);
        let new = bench.give(&[2])[0];
        // The old drive no longer has the slot, but its faults still apply.
        bench.drives.faults.lock().unwrap().extend(fault.map(|fault| (bench.group[2], fault)));
        if fault.is_none() {
            // Leave one chunk too few for reconstruction.
            let others = [0, 1, 3].map(|index| (bench.group[index], Fault::Broken));
            bench.drives.faults.lock().unwrap().extend(others);
        }
        let done = repair(&bench, &[2]).await;
        assert_eq!((done.failure, done.receipts.len()), (None, 1), "{fault:?}");
        assert_eq!(on(&bench, new, 2), wanted);
    }
}

#[tokio::test]
async fn corrupt_chunks_are_not_used_for_reconstruction() {
    for fault in [Fault::Flips, Fault::WrongSums, Fault::Short] {
        let bench = Bench::new().await;
        let new = bench.give(&[1])[0];
        bench.down(&[bench.group[1]]);
        bench.break_drives(&[(0, fault), (2, fault)]);
        let done = repair(&bench, &[1]).await;
        assert!(done.receipts.is_empty());
        assert!(done.failure.is_some_and(|reason| reason.contains("3 of its chunks are readable, 4 are needed")));
        assert_eq!(on(&bench, new, 1), None);
    }
}

#[tokio::test]
async fn unwritable_chunk_is_reported_and_others_are_repaired() {
    let bench = Bench::new().await;
    let new = bench.give(&[0, 1]);
    bench.down(&[new[0]]);
    let done = repair(&bench, &[0, 1]).await;
    assert_eq!(done.receipts.iter().map(|receipt| receipt.index).collect::<Vec<_>>(), [1]);
    assert!(done.failure.is_some_and(|reason| reason.contains("slot 0") && reason.contains("down")));
}

/// The receipt for a repaired chunk 5 is lost, and then two other chunks are. Their repair needs chunk 5.
#[tokio::test]
async fn chunk_wrongly_listed_as_missing_is_used_for_repair() {
    let bench = Bench::new().await;
    let new = bench.give(&[0, 1]);
    bench.down(&[bench.group[0], bench.group[1]]);
    let done = repair(&bench, &[0, 1, 5]).await;
    assert_eq!((done.failure, done.receipts.len()), (None, 3));
    assert!(on(&bench, new[0], 0).is_some() && on(&bench, new[1], 1).is_some());
}
