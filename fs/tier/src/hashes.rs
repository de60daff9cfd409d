//! Hashes of an object by block, so that a part of it can be verified alone.
//!
//! The hash of a block is a node of the object's BLAKE3 tree. So the blocks' hashes prove themselves against the hash of
//! the whole object, and can be merged into fewer. They never exceed [`BLOCKS_MAX`], which fits an extended attribute and
//! a manifest's entry. A reader of a part of a large block first computes that block's own, finer [`Hashes`].

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use blake3::hazmat::{self, HasherExt, Mode};
use forebay_types::{ByteRange, ObjectRef};
use serde::{Deserialize, Serialize};

/// The smallest block.
pub const BLOCK_MIN_BYTES: u64 = 1 << 20;
/// The most blocks that a range is divided into.
pub const BLOCKS_MAX: usize = 1024;
/// The longest result of [`Hashes::blocks_text`].
pub const TEXT_MAX_BYTES: usize = (BLOCKS_MAX * size_of::<PartHash>()).div_ceil(3) * 4;

/// A node of a BLAKE3 tree.
pub type PartHash = [u8; 32];

/// The size of the blocks of a range of `len` bytes.
pub fn block_bytes(len: u64) -> u64 {
    len.div_ceil(BLOCKS_MAX as u64).next_power_of_two().max(BLOCK_MIN_BYTES)
}

/// Hashes a part of an object, but not all of it. Its offset must be a multiple of a power of two that it does not exceed.
pub fn hash_part(offset: u64, data: &[impl AsRef<[u8]>]) -> PartHash {
    let mut hasher = blake3::Hasher::new();
    hasher.set_input_offset(offset);
    data.iter().for_each(|piece| _ = hasher.update(piece.as_ref()));
    hasher.finalize_non_root()
}

/// The node above consecutive nodes. Its left side is the largest complete tree that leaves one over.
fn merge(nodes: &[PartHash], is_root: bool) -> PartHash {
    if let [only] = nodes {
        return *only;
    }
    let (left, right) = nodes.split_at(nodes.len().next_power_of_two() / 2);
    let (left, right) = (merge(left, false), merge(right, false));
    match is_root {
        true => hazmat::merge_subtrees_root(&left, &right, Mode::Hash).into(),
        false => hazmat::merge_subtrees_non_root(&left, &right, Mode::Hash),
    }
}

/// The hashes of the blocks of an object, or of one of its larger blocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hashes {
    range: ByteRange,
    /// A power of two.
    block_bytes: u64,
    /// Never empty. A single one at offset 0 is the hash of a whole object.
    blocks: Vec<PartHash>,
}

impl Hashes {
    fn whole(size: u64, hash: PartHash) -> Self {
        Self { range: ByteRange::new(0, size), block_bytes: size.next_power_of_two(), blocks: vec![hash] }
    }

    /// The hashes of an object from those of two or more parts, whose size is a power of two. `None` if they cannot be.
    pub fn of_parts(size: u64, blocks: Vec<PartHash>) -> Option<Self> {
        let count = Some(blocks.len() as u64).filter(|count| *count >= 2)?;
        let block_bytes = size.div_ceil(count).next_power_of_two();
        if block_bytes < BLOCK_MIN_BYTES || size.div_ceil(block_bytes) != count {
            return None;
        }
        let mut hashes = Self { range: ByteRange::new(0, size), block_bytes, blocks };
        while hashes.blocks.len() > BLOCKS_MAX {
            hashes = hashes.coarser();
        }
        Some(hashes)
    }

    /// Decodes [`Self::blake3`] and [`Self::blocks_text`]. Blocks that do not add up to the first are left out.
    pub fn decode(size: u64, blake3: &str, blocks: &str) -> Option<Self> {
        let whole: PartHash = blake3::Hash::from_hex(blake3).ok()?.into();
        let blocks = BASE64_STANDARD.decode(blocks).unwrap_or_default();
        let by_block = Self::of_parts(size, blocks.as_chunks().0.to_vec());
        Some(by_block.filter(|it| merge(&it.blocks, true) == whole).unwrap_or_else(|| Self::whole(size, whole)))
    }

    /// BLAKE3 of the object, in hexadecimal.
    pub fn blake3(&self) -> String {
        blake3::Hash::from(merge(&self.blocks, true)).to_hex().to_string()
    }

    /// The blocks' hashes in Base64. Empty if the object is one block.
    pub fn blocks_text(&self) -> String {
        if self.is_one_block() { String::new() } else { BASE64_STANDARD.encode(self.blocks.as_flattened()) }
    }

    /// The object's hashes with blocks of twice the size.
    #[must_use]
    pub fn coarser(&self) -> Self {
        if self.blocks.len() <= 2 {
            return Self::whole(self.range.len, merge(&self.blocks, true));
        }
        let blocks = self.blocks.chunks(2).map(|pair| merge(pair, false)).collect();
        Self { range: self.range, block_bytes: self.block_bytes * 2, blocks }
    }

    /// Whether there is only the hash of a whole object.
    pub fn is_one_block(&self) -> bool {
        self.range.offset == 0 && self.blocks.len() == 1
    }

    /// The size of each block but the last.
    pub fn block_bytes(&self) -> u64 {
        self.block_bytes
    }

    /// The blocks that a range touches, each with its hash.
    pub fn blocks_of(&self, range: ByteRange) -> impl Iterator<Item = (ByteRange, &PartHash)> {
        let first = range.offset.saturating_sub(self.range.offset) / self.block_bytes;
        (first..).zip(self.blocks.iter().skip(first as usize)).map_while(move |(index, hash)| {
            let block = ByteRange::new(self.range.offset + index * self.block_bytes, self.block_bytes);
            block.intersect(self.range).filter(|block| block.offset < range.end()).map(|block| (block, hash))
        })
    }

    /// Extends a range to whole blocks.
    pub fn cover(&self, range: ByteRange) -> ByteRange {
        let end = range.end().next_multiple_of(self.block_bytes).min(self.range.end());
        ByteRange::between(range.offset - range.offset % self.block_bytes, end.max(range.end()))
    }

    /// Whether `data` is what these hashes say of the whole blocks from `offset` on.
    pub fn matches(&self, offset: u64, data: &[u8]) -> bool {
        let range = ByteRange::new(offset, data.len() as u64);
        if self.cover(range) != range || range.intersect(self.range) != Some(range) {
            return false;
        }
        if self.is_one_block() {
            return blake3::hash(data) == self.blocks[0];
        }
        let mut blocks = self.blocks_of(range).zip(data.chunks(self.block_bytes as usize));
        blocks.all(|((block, hash), data)| hash_part(block.offset, &[data]) == *hash)
    }

    /// Whether `finer` has the hashes of one of these blocks.
    pub fn includes(&self, finer: &Self) -> bool {
        let top = merge(&finer.blocks, self.is_one_block());
        self.blocks_of(finer.range).eq([(finer.range, &top)])
    }
}

/// Computes the [`Hashes`] of an object, or of one of its blocks, from the data in order.
#[derive(Clone, Debug)]
pub struct BlockDigest {
    done: Hashes,
    block: blake3::Hasher,
    /// Bytes that `block` still takes.
    room: u64,
}

impl BlockDigest {
    /// Begins with the first byte of `range`.
    pub fn new(range: ByteRange) -> Self {
        let (block_bytes, mut block) = (block_bytes(range.len), blake3::Hasher::new());
        block.set_input_offset(range.offset);
        Self { done: Hashes { range, block_bytes, blocks: Vec::new() }, block, room: block_bytes }
    }

    /// Takes the next piece of data.
    pub fn update(&mut self, mut data: &[u8]) {
        let Self { done, block, room } = self;
        while !data.is_empty() {
            if *room == 0 {
                done.blocks.push(block.finalize_non_root());
                (*block, *room) = (blake3::Hasher::new(), done.block_bytes);
                block.set_input_offset(done.range.offset + done.blocks.len() as u64 * done.block_bytes);
            }
            let (taken, rest) = data.split_at(data.len().min(*room as usize));
            block.update(taken);
            (data, *room) = (rest, *room - taken.len() as u64);
        }
    }

    /// The hashes, once all data has been taken.
    pub fn finish(&self) -> Hashes {
        let mut done = self.done.clone();
        if done.range.offset == 0 && done.blocks.is_empty() {
            return Hashes::whole(done.range.len, self.block.finalize().into());
        }
        done.blocks.push(self.block.finalize_non_root());
        done
    }
}

/// Collects the hashes of an object from parts that are read in any order, and on any host.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Seen {
    /// At offset 0.
    pub object: ObjectRef,
    /// By the middle of the range that they would have in an endless object, which tells their offset and their size.
    nodes: BTreeMap<u64, PartHash>,
}

impl Seen {
    /// Begins with nothing of this object.
    pub fn new(object: &ObjectRef) -> Self {
        Self { object: ObjectRef { offset: 0, ..object.clone() }, nodes: BTreeMap::new() }
    }

    /// Hashes the smallest blocks that are whole in `data`, which was read at the offset of `object`.
    pub fn of_part(object: &ObjectRef, data: &[u8]) -> Self {
        let (mut seen, first) = (Self::new(object), object.offset.next_multiple_of(BLOCK_MIN_BYTES));
        let aligned = data.get((first - object.offset) as usize..).unwrap_or_default();
        for (index, block) in aligned.chunks(BLOCK_MIN_BYTES as usize).enumerate() {
            let offset = first + index as u64 * BLOCK_MIN_BYTES;
            if block.len() as u64 == BLOCK_MIN_BYTES || offset + block.len() as u64 == object.object_bytes {
                seen.insert(offset + BLOCK_MIN_BYTES / 2, hash_part(offset, &[block]));
            }
        }
        seen
    }

    /// Takes what `other` has of the same object.
    pub fn add(&mut self, other: Self) {
        if other.object == self.object {
            other.nodes.into_iter().for_each(|(middle, hash)| self.insert(middle, hash));
        }
    }

    /// Adds a node, and merges it with its siblings up to the size of a block.
    fn insert(&mut self, mut middle: u64, mut hash: PartHash) {
        let size = self.object.object_bytes;
        while let half @ 1.. = middle.isolate_lowest_one()
            && half < block_bytes(size) / 2
        {
            let sibling = middle ^ (half * 2);
            if sibling - half < size {
                let Some(other) = self.nodes.remove(&sibling) else { break };
                hash = merge(&if middle < sibling { [hash, other] } else { [other, hash] }, false);
            }
            middle = middle.midpoint(sibling);
        }
        self.nodes.insert(middle, hash);
    }

    /// The object's hashes, if all of it has been seen and it has several blocks.
    pub fn finish(&self) -> Option<Hashes> {
        let (size, block_bytes) = (self.object.object_bytes, block_bytes(self.object.object_bytes));
        let block = |index: u64| self.nodes.get(&(index * block_bytes + block_bytes / 2)).copied();
        Hashes::of_parts(size, (0..size.div_ceil(block_bytes)).map(block).collect::<Option<_>>()?)
    }
}

#[cfg(test)]
#[path = "hashes_tests.rs"]
mod tests;
