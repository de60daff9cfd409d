//! The result of a scan: everything about a source except its files, which are too many to keep.

use std::collections::BTreeMap;

use forebay_tier::exports::Directory;
use forebay_tier::glob::{self, Glob, pattern_for};
use forebay_tier::pin::Pin;
use forebay_types::Timestamp;
use forebay_wire::tier::{LeftOut, LeftOutReason, TierError, TierReply};
use serde::{Deserialize, Serialize};

use super::Filter;

/// Maximum number of patterns that an error suggests.
const PATTERNS_SHOWN: usize = 5;

/// A file to create.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SourceFile {
    /// Its path below the import's root.
    pub path: String,
    pub key: String,
    pub etag: String,
    pub size_bytes: u64,
    /// Its permission bits, if the source has them.
    pub mode: Option<u16>,
    pub mtime: Timestamp,
    /// The hash that a manifest has for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blake3: Option<String>,
    /// The hashes that it has for its blocks.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub blocks: String,
}

/// A symlink to create.
#[derive(Clone, Debug)]
pub(crate) struct SourceLink {
    pub path: String,
    pub target: Vec<u8>,
    pub mtime: Option<Timestamp>,
}

/// What the patterns select of a source.
#[derive(Default)]
pub(crate) struct Contents {
    /// By path. One that is not listed exists only if something is created in it.
    pub directories: BTreeMap<String, Directory>,
    pub links: Vec<SourceLink>,
    pub left_out: Vec<LeftOut>,
    files: u64,
    bytes: u64,
    /// The file's name, if the source is a single object.
    file: Option<String>,
    pin: Pin,
    unmatched: Vec<(String, Glob)>,
    /// The first entry that cannot be staged.
    refusal: Option<TierError>,
    refused: u64,
    /// Patterns that match the first of those entries.
    remedies: Vec<String>,
}

impl Contents {
    pub(super) fn new(filter: &Filter) -> Self {
        let patterns = filter.include.iter().chain(&filter.exclude);
        let unmatched = patterns.filter_map(|text| Some((text.clone(), glob::parse(text).ok()?))).collect();
        Self { unmatched, ..Self::default() }
    }

    /// Notes that the source is one object, which is staged under this name.
    pub(super) fn single(&mut self, name: &str) {
        self.file = Some(name.to_owned());
        self.unmatched.clear();
    }

    /// Notes a path that the patterns were compared with.
    pub(super) fn note_seen(&mut self, path: &str) {
        self.unmatched.retain(|(_, glob)| !glob.matches(path));
    }

    pub(super) fn add_file(&mut self, file: &SourceFile) {
        self.files += 1;
        self.bytes += file.size_bytes;
        self.pin.add(&file.path, file.size_bytes, &file.etag);
        if let Some(mode) = file.mode {
            self.pin.add_detail(&file.path, format_args!("{mode:o} {}.{}", file.mtime.secs, file.mtime.nanos));
        }
    }

    pub(super) fn add_directory(&mut self, path: String, directory: Directory) {
        // Its time is no part of the version: it changes with every file that the patterns leave out.
        if directory.is_listed {
            self.pin.add_detail(&path, format_args!("directory {:o}", directory.mode.unwrap_or(0)));
        }
        let known = self.directories.entry(path).or_default();
        known.is_listed |= directory.is_listed;
        (known.mode, known.mtime) = (known.mode.or(directory.mode), known.mtime.or(directory.mtime));
    }

    pub(super) fn add_link(&mut self, link: SourceLink) {
        self.pin.add_detail(&link.path, format_args!("link {}", link.target.escape_ascii()));
        self.links.push(link);
    }

    pub(super) fn leave_out(&mut self, reason: LeftOutReason, path: &str) {
        LeftOut::note(&mut self.left_out, reason, path);
    }

    /// Records that the selected entry at `path` cannot be staged.
    pub(super) fn refuse(&mut self, path: &str, error: TierError) {
        self.refusal.get_or_insert(error);
        self.refused += 1;
        if self.remedies.len() < PATTERNS_SHOWN {
            self.remedies.push(pattern_for(path));
        }
    }

    /// Whether there is no file and no symlink, not even a refused one.
    pub(super) fn is_empty(&self) -> bool {
        self.files == 0 && self.links.is_empty() && self.refusal.is_none()
    }

    /// Fails if an entry was refused. The error has the patterns that leave it out.
    pub(super) fn finish(mut self) -> Result<Self, TierError> {
        let Some(mut error) = self.refusal.take() else { return Ok(self) };
        if let TierError::BadName { url, reason } | TierError::Forbidden { url, reason } = &mut error {
            let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
            *url = url.chars().map(escape).collect();
            let patterns = self.remedies.join(",");
            *reason = match self.refused {
                1 => format!("{reason} (exclude={patterns} leaves it out)"),
                all => {
                    let shown = self.remedies.len();
                    format!("{reason} ({all} entries cannot be staged; exclude={patterns} leaves out {shown})")
                }
            };
        }
        Err(error)
    }

    /// The reply to a probe.
    pub fn probed(self) -> TierReply {
        TierReply::Probed { files: self.files, bytes: self.bytes, file: self.file, pin: self.pin.digest() }
    }

    /// The reply to a survey.
    pub fn surveyed(self) -> TierReply {
        let Self { files, bytes, file, pin, left_out, unmatched, .. } = self;
        let unmatched = unmatched.into_iter().map(|(pattern, _)| pattern).collect();
        TierReply::Surveyed { files, bytes, unmatched, file, pin: pin.digest(), left_out }
    }
}
