//! Counts what an import's patterns would select, and finds the patterns that match nothing.

use forebay_tier::import::Selection;
use forebay_wire::tier::{TierError, TierReply};

/// The patterns of an input.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Patterns {
    pub include: Vec<String>,
    pub exclude: Vec<String>,
}

/// The counts of a survey in progress.
pub(super) struct Tally {
    selection: Selection,
    unmatched: Vec<(String, Selection)>,
    files: u64,
    bytes: u64,
}

impl Tally {
    pub fn new(Patterns { include, exclude }: &Patterns) -> Result<Self, TierError> {
        let selection = Selection::parse(include, exclude)?;
        let mut unmatched = Vec::new();
        for pattern in include.iter().chain(exclude) {
            unmatched.push((pattern.clone(), Selection::parse(std::slice::from_ref(pattern), &[])?));
        }
        Ok(Self { selection, unmatched, files: 0, bytes: 0 })
    }

    /// Counts an object, by its key relative to the source.
    pub fn add(&mut self, key: &str, size_bytes: u64) {
        self.unmatched.retain(|(_, alone)| !alone.takes(key));
        if self.selection.takes(key) {
            self.files += 1;
            self.bytes += size_bytes;
        }
    }

    pub fn reply(self) -> TierReply {
        let unmatched = self.unmatched.into_iter().map(|(pattern, _)| pattern).collect();
        TierReply::Surveyed { files: self.files, bytes: self.bytes, unmatched }
    }
}
