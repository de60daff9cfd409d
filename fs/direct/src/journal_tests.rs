use std::os::unix::fs::{FileExt, MetadataExt};

use super::*;

fn contents(journal: &Journal) -> Vec<(Vec<u8>, Vec<u8>)> {
    let records = Journal::read(journal.file()).unwrap().into_iter();
    let mut all: Vec<_> = records.map(|(head, data)| (head.to_vec(), data.to_vec())).collect();
    all.sort();
    all
}

#[test]
fn a_reader_finds_the_records_that_were_not_dropped() {
    let (journal, mut kept) = (Journal::create(8 << 20, 0).unwrap(), Vec::new());
    let record = |n: u8| (vec![n; usize::from(n)], vec![n; usize::from(n) * 37]);
    for n in 0..=255 {
        let added = journal.add(&record(n).0, record(n).1.into());
        kept.extend((n % 3 == 0).then_some(added));
    }
    assert_eq!(contents(&journal), Vec::from_iter((0..=255).step_by(3).map(record)));
    kept.clear();
    assert_eq!(contents(&journal), []);
}

#[test]
fn data_in_the_file_is_not_copied_and_idle_memory_is_released() {
    let journal = Journal::create(32 << 20, 0).unwrap();
    let first = journal.add(b"first", vec![1; 16 << 20].into());
    assert_eq!(journal.add(b"part", first.data().slice(5..)).data().as_ptr(), first.data()[5..].as_ptr());
    drop(first);
    journal.trim();
    assert!(journal.file().metadata().unwrap().blocks() * 512 <= 8 << 20);
}

#[test]
fn a_journal_that_lacks_a_record_is_refused() {
    let journal = Journal::create(2 << 20, 0).unwrap();
    let too_large = journal.add(b"head", vec![7; 3 << 20].into());
    assert!(too_large.data().iter().eq(&vec![7; 3 << 20]));
    assert!(Journal::read(journal.file()).unwrap_err().to_string().contains("full"));
    drop(too_large);
    let _record = journal.add(b"head", Bytes::new());
    assert_eq!(contents(&journal).len(), 1);
    journal.file().write_all_at(&[0; 2 * SLOT_BYTES], 0).unwrap();
    assert!(Journal::read(journal.file()).unwrap_err().to_string().contains("damaged"));
}

#[test]
fn a_deadline_without_its_key_must_be_waited_for() {
    let journal = Journal::create(2 << 20, 0).unwrap();
    let (deadlines, read) = (journal.deadlines(), |now_ns| Deadlines::read(journal.file(), now_ns).unwrap());
    [(7, 50), (8, 90), (8, 95), (9, 20)].into_iter().for_each(|(key, until_ns)| deadlines.add_with_key(key, until_ns));
    assert_eq!(read(30), (30, vec![7, 8]));
    deadlines.add(60);
    assert_eq!(read(30), (60, vec![8]));
    (0..deadlines::BYTES / 16).for_each(|_| deadlines.add_with_key(5, 40));
    assert_eq!(read(30), (95, vec![]));
}
