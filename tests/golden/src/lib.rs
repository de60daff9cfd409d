//! Golden bytes of stored types.
//!
//! A crate keeps its samples in `golden.jsonl`, one per line: the bytes, and the value that they must decode to. A test
//! passes each stored type to [`Golden::check`], which decodes every sample and fails if any enum variant within the type
//! has none. Running the test with `FOREBAY_WRITE_GOLDEN=1` appends the missing samples; it never changes a line.
#![forbid(unsafe_code)]

mod mutate;
mod sample;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io::Write;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::mutate::check_mutations;
use crate::sample::Sampler;

const WRITE_VARIABLE: &str = "FOREBAY_WRITE_GOLDEN";

/// One line of the file.
#[derive(Serialize, Deserialize, Debug)]
pub struct Line {
    /// The name of the sample's type.
    pub record: String,
    /// Its bytes, in hexadecimal.
    pub hex: String,
    /// The enum variants that this sample is the first to contain, as `Enum::Variant`.
    pub covers: Vec<String>,
    value: Value,
}

impl Line {
    /// The sample's bytes.
    pub fn bytes(&self) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&self.hex[at..at + 2], 16).expect("hex digits");
        (0..self.hex.len()).step_by(2).map(byte).collect()
    }
}

/// The golden file of the crate under test.
#[derive(Default)]
pub struct Golden {
    path: PathBuf,
    lines: Vec<Line>,
    missing: Vec<Line>,
    checked: BTreeSet<String>,
    sampler: Sampler,
}

impl Golden {
    /// Reads the file beside the manifest of the crate whose test is running.
    pub fn open() -> Self {
        let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo or nextest runs this");
        let path = PathBuf::from(folder).join("golden.jsonl");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let lines = text.lines().map(parse).collect();
        Self { path, lines, ..Self::default() }
    }

    /// The lines of the file, oldest first.
    pub fn lines(&self) -> &[Line] {
        &self.lines
    }

    /// Checks the samples of one record type, and notes those that are missing for [`Self::finish`].
    ///
    /// # Panics
    /// If a sample no longer decodes to its value, or is encoded differently without a new version byte.
    pub fn check<T: Serialize + DeserializeOwned, E: Debug>(
        &mut self,
        record: &str,
        encode: impl Fn(&T) -> Vec<u8>,
        decode: impl Fn(&[u8]) -> Result<T, E>,
    ) {
        self.checked.insert(record.into());
        let mut has_current_version = false;
        for line in self.lines.iter().filter(|line| line.record == record) {
            let bytes = line.bytes();
            let value = decode(&bytes).unwrap_or_else(|error| panic!("a stored {record} is lost: {error:?}: {line:?}"));
            let found = to_json(&value);
            assert!(contains(&found, &line.value), "a stored {record} now reads as {found}, not as {}", line.value);
            let again = encode(&value);
            if again.first() == bytes.first() {
                assert_eq!(to_hex(&again), line.hex, "a {record} is encoded differently within one version");
                has_current_version = true;
            }
        }
        for (value, mut covers) in self.sampler.samples::<T>() {
            covers.retain(|variant| !self.lines.iter().chain(&self.missing).any(|line| line.covers.contains(variant)));
            if !covers.is_empty() || !has_current_version {
                has_current_version = true;
                let (hex, value) = (to_hex(&encode(&value)), to_json(&value));
                self.missing.push(Line { record: record.into(), hex, covers, value });
            }
        }
    }

    /// Ends the test. Appends the missing samples if `FOREBAY_WRITE_GOLDEN` is set.
    ///
    /// # Panics
    /// If samples are missing, or the file has a record type that was not checked.
    pub fn finish(self) {
        let path = self.path.display();
        if let Some(line) = self.lines.iter().find(|line| !self.checked.contains(&line.record)) {
            panic!("{path} has samples of {}, which the test no longer reads", line.record);
        }
        if self.missing.is_empty() {
            return;
        }
        let missing: Vec<_> = self.missing.iter().map(|line| (&line.record, &line.covers)).collect();
        let may_write = std::env::var_os(WRITE_VARIABLE).is_some();
        assert!(may_write, "{path} has no samples of {missing:?}: run this test once with {WRITE_VARIABLE}=1");
        let mut file = std::fs::File::options().create(true).append(true).open(&self.path).expect("it can be written");
        for line in &self.missing {
            writeln!(file, "{}", serde_json::to_string(line).expect("a line is plain data"))
                .expect("it can be written");
        }
    }
}

/// Whether `found` has everything that `golden` has. A later version of a struct may have more fields.
fn contains(found: &Value, golden: &Value) -> bool {
    match (found, golden) {
        (Value::Object(found), Value::Object(golden)) => {
            golden.iter().all(|(name, golden)| found.get(name).is_some_and(|found| contains(found, golden)))
        }
        (Value::Array(found), Value::Array(golden)) => {
            found.len() == golden.len() && found.iter().zip(golden).all(|(found, golden)| contains(found, golden))
        }
        _ => found == golden,
    }
}

fn to_json<T: Serialize>(value: &T) -> Value {
    serde_json::to_value(value).expect("stored types can be shown as JSON")
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
#[path = "lib_tests.rs"]
mod tests;

/// Values of a type that together have every variant of every enum within it.
pub fn samples<T: DeserializeOwned>() -> Vec<T> {
    Sampler::default().samples().into_iter().map(|(value, _)| value).collect()
}
