//! Counts what read-ahead fetches for mapped models, behind a model of the kernel's page cache.

use std::collections::VecDeque;

use forebay_types::StripeId;

use super::super::blocks::{Blocks, Source};
use super::*;

const MIB: u64 = 1 << 20;
/// The model's pages are large, to keep it cheap.
const PAGE: u64 = 64 << 10;
/// The kernel's read-ahead.
const REQUEST: u64 = 512 << 10;
const CHUNK: u64 = 256 << 10;
const BATCH: u64 = 4 * MIB;
/// The tensors of a layer of Llama 3, in MiB: with 8 and with 70 billion parameters.
const LAYERS: [&[u64]; 2] = [&[32, 8, 8, 32, 112, 112, 112], &[128, 16, 16, 128, 448, 448, 448]];
const FILE_BYTES: u64 = 5000 * MIB;
/// The largest default, which can waste most.
const WINDOW_BYTES: u64 = 64 * MIB;
const STRIPE: Source = Source::Stripe(StripeId(1));

/// A client and its kernel, with one file in stripes of 4 data chunks.
#[derive(Default)]
struct Node {
    file: FileReaders,
    blocks: Blocks,
    cached: Vec<bool>,
    fetched_bytes: u64,
    gets: u64,
    /// The requests whose data nobody had asked for before.
    waits: u64,
}

impl Node {
    fn has(&self, range: ByteRange) -> Option<Vec<Arc<Block>>> {
        self.blocks.covering(&STRIPE, range.offset..range.end())
    }

    /// A drive sends all its chunks of a batch in one get.
    fn fetch(&mut self, parts: &[ByteRange]) {
        for batch in parts.chunk_by(|one, other| one.offset / BATCH == other.offset / BATCH) {
            self.gets += batch.iter().map(|part| part.end().div_ceil(CHUNK) - part.offset / CHUNK).sum::<u64>().min(4);
            self.fetched_bytes += batch.iter().map(|part| part.len).sum::<u64>();
        }
    }

    fn read(&mut self, read: ByteRange) {
        self.waits += u64::from(self.has(read).is_none());
        let (id, wanted) = self.file.advance(read, WINDOW_BYTES);
        let (mut held, mut missing) = (Vec::new(), Vec::new());
        for range in wanted.into_iter().flat_map(stripes) {
            let blocks = self.has(range).unwrap_or_else(|| {
                missing.push(range);
                vec![self.blocks.add(STRIPE, range.offset..range.end())]
            });
            held.extend(blocks.into_iter().map(|block| Held { range, unread: range.len, block }));
        }
        self.fetch(&missing);
        let _needed = self.file.consume(id, read, held);
        for part in stripes(read) {
            if self.has(part).is_none() {
                self.fetch(&[part]);
            }
        }
    }

    /// Threads take the records in turn, and touch each from front to back. The kernel reads around the first fault,
    /// stays a request ahead, and skips the pages that it has.
    fn touch(records: &[ByteRange], threads: usize) -> Self {
        let mut node = Self { cached: vec![false; (2 * FILE_BYTES / PAGE) as usize], ..Self::default() };
        let mut waiting = records.iter().map(|it| (it.offset.saturating_sub(REQUEST / 2), it.end() + REQUEST / 2));
        let mut running = VecDeque::from_iter(waiting.by_ref().take(threads));
        while let Some((at, end)) = running.pop_front() {
            let pages = Vec::from_iter((at / PAGE..(at + REQUEST) / PAGE).filter(|page| !node.cached[*page as usize]));
            for run in pages.chunk_by(|one, other| one + 1 == *other) {
                node.cached[run[0] as usize..][..run.len()].fill(true);
                node.read(ByteRange::new(run[0] * PAGE, run.len() as u64 * PAGE));
            }
            running.extend(if at < end { Some((at + REQUEST, end)) } else { waiting.next() });
        }
        node
    }
}

fn stripes(range: ByteRange) -> impl Iterator<Item = ByteRange> {
    (range.offset / MIB..range.end().div_ceil(MIB)).filter_map(move |n| range.intersect(ByteRange::new(n * MIB, MIB)))
}

/// The tensors of a file. A header and a small tensor between the layers keep them from being aligned.
fn tensors(layer: &[u64]) -> Vec<ByteRange> {
    let lens = layer.iter().map(|mib| mib * MIB).chain([5 * PAGE]).cycle();
    let all = lens.scan(PAGE, |at, len| Some(ByteRange::new(std::mem::replace(at, *at + len), len)));
    all.take_while(|tensor| tensor.end() <= FILE_BYTES).collect()
}

/// Requires at most so many bytes fetched for each byte of the records, and gets and waits for each MiB of them.
fn costs(records: &[ByteRange], threads: usize, most: [f64; 3]) {
    let used_bytes: u64 = records.iter().map(|record| record.len).sum();
    let node = Node::touch(records, threads);
    let found = [node.fetched_bytes, node.gets * MIB, node.waits * MIB].map(|sum| sum as f64 / used_bytes as f64);
    assert!(found.iter().zip(most).all(|(found, most)| *found <= most), "{found:?} is over {most:?}");
}

#[test]
fn tensors_in_any_order_are_fetched_once_and_mostly_in_batches() {
    costs(&[ByteRange::new(0, FILE_BYTES)], 1, [1.02, 1.05, 0.01]);
    costs(&[ByteRange::new(1000 * MIB, 256 * MIB)], 1, [1.15, 1.7, 0.03]);
    for mut tensors in LAYERS.map(tensors) {
        tensors.sort_by_key(|tensor| tensor.offset / PAGE * 7919 % 1009);
        costs(&tensors, 16, [1.02, 1.6, 0.1]);
    }
}

#[test]
fn slices_of_tensors_fetch_little_of_what_other_nodes_read() {
    let [small, large] = LAYERS.map(tensors);
    for (tensors, here, ranks, most) in [
        (&small, 8, 8, [1.02, 1.6, 0.2]),
        (&small, 4, 8, [1.3, 2.5, 0.3]),
        (&small, 1, 2, [1.3, 1.6, 0.1]),
        (&small, 1, 8, [1.3, 3.1, 0.5]),
        (&large, 8, 16, [1.3, 2.0, 0.3]),
        (&large, 1, 8, [1.3, 2.4, 0.1]),
    ] {
        let slice = |it: &ByteRange, rank| ByteRange::new(it.offset + it.len / ranks * rank, it.len / ranks);
        let slices = tensors.iter().flat_map(|tensor| (0..here).map(move |rank| slice(tensor, rank)));
        costs(&Vec::from_iter(slices), here as usize, most);
    }
}

#[test]
fn samples_start_no_read_ahead_even_after_a_stream() {
    let mut node = Node::touch(&[ByteRange::new(0, 1000 * MIB)], 1);
    let before = node.fetched_bytes;
    (0..1000).for_each(|n| node.read(ByteRange::new((2000 + n * 617 % 1000 * 3) * MIB, REQUEST)));
    assert_eq!(node.fetched_bytes - before, 1000 * REQUEST);
}

#[test]
fn direct_readers_of_the_same_bytes_each_get_read_ahead() {
    let mut node = Node::default();
    for offset in (0..200).flat_map(|n| [(120 + n) * MIB, (100 + n) * MIB]) {
        node.read(ByteRange::new(offset, MIB));
    }
    assert!(node.waits <= 12, "{}", node.waits);
}
