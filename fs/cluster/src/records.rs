//! Versioned records of the cluster group and of a host, and their migration from release 0.1.0.
//!
//! Release 0.1.0 stored these records as bare postcard, so their first byte can be anything. A versioned record
//! ([`forebay_wire::stored`]) therefore lives under another key: the released one with `v/` in front. Readers accept
//! both. Writers produce the versioned form, and [`form_at`] turns it into the released one while the level is 1.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use forebay_env::{Batch, Key, Kv, KvError, Pair};
use forebay_wire::level::Level;
use forebay_wire::stored::{self, Extensions, FormatError};
use serde::Serialize;
use serde::de::DeserializeOwned;

const VERSIONED_PREFIX: &[u8] = b"v/";
/// The version whose body is that of release 0.1.0.
const FIRST_VERSION: u8 = 1;
/// The prefixes of the tables that release 0.1.0 has. It never reads another key that begins with `v/`.
const RELEASED_TABLES: [&[u8]; 8] =
    [b"c/map", b"c/session/", b"c/answer/", b"c/credentials/", b"h/host", b"h/map", b"h/drives", b"h/scrub"];

/// Returns the writes as a cluster or store of `level` takes them. At level 1, records must have no extensions.
pub fn form_at(level: Level, mut batch: Batch) -> Batch {
    if level > Level::ONE {
        return batch;
    }
    batch.writes.retain_mut(|(key, value)| {
        let is_released = |rest: &&[u8]| RELEASED_TABLES.iter().any(|prefix| rest.starts_with(prefix));
        let Some(released) = key.strip_prefix(VERSIONED_PREFIX).filter(is_released).map(Key::from) else { return true };
        // A deletion is followed by that of the released key.
        let Some(record) = value else { return false };
        record.remove(0);
        *key = released;
        true
    });
    batch
}

/// Records of one type whose keys are a prefix and an id. A table with a single record uses the empty id.
#[derive(Debug)]
pub struct Table<T> {
    what: &'static str,
    prefix: &'static [u8],
    record: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> Table<T> {
    /// Declares a table. `what` names a record in errors. `prefix` must not be a prefix of another table's keys.
    pub const fn new(what: &'static str, prefix: &'static [u8]) -> Self {
        Self { what, prefix, record: PhantomData }
    }

    /// Writes a new record, or one that replaces its predecessor entirely.
    pub fn put(&self, batch: &mut Batch, id: &[u8], value: &T) {
        self.rewrite(batch, id, value, &Extensions::default());
    }

    /// Writes a changed record with the extensions that [`Self::get`] returned for it.
    pub fn rewrite(&self, batch: &mut Batch, id: &[u8], value: &T, extensions: &Extensions) {
        batch.put(self.key(id), stored::encode(FIRST_VERSION, value, extensions));
    }

    /// Deletes a record, whether or not it has been migrated.
    pub fn delete(&self, batch: &mut Batch, id: &[u8]) {
        batch.delete(self.key(id));
        batch.delete([self.prefix, id].concat());
    }

    /// Moves a record, whose value the caller has, to its versioned key.
    pub(crate) fn put_migrated(&self, batch: &mut Batch, id: &[u8], value: &T) {
        self.put(batch, id, value);
        batch.delete([self.prefix, id].concat());
    }

    /// Whether a record exists under its versioned key.
    pub(crate) fn is_versioned(&self, kv: &dyn Kv, id: &[u8]) -> Result<bool, KvError> {
        Ok(kv.get(&self.key(id))?.is_some())
    }

    /// Reads a record and its unknown optional extensions.
    pub fn get(&self, kv: &dyn Kv, id: &[u8]) -> Result<Option<(T, Extensions)>, KvError> {
        let record = match kv.get(&self.key(id))? {
            Some(record) => Some(record),
            None => kv.get(&[self.prefix, id].concat())?.and_then(|released| versioned(&released)),
        };
        record.map(|record| self.decode(id, &record)).transpose()
    }

    /// Reads all records in order of id. `parse_id` returns `None` for bytes that are not an id, which is an error.
    pub fn load<I>(&self, kv: &dyn Kv, parse_id: impl Fn(&[u8]) -> Option<I>) -> Result<Vec<(I, T)>, KvError> {
        let mut records = BTreeMap::new();
        for (id, released) in scan(kv, self.prefix)? {
            records.extend(versioned(&released).map(|record| (id, record)));
        }
        records.extend(scan(kv, &self.key(b""))?);
        let read = |(id, record): Pair| {
            let invalid = || self.unreadable(&id, &FormatError::Corrupt("its key is not an id".into()));
            Ok((parse_id(&id).ok_or_else(invalid)?, self.decode(&id, &record)?.0))
        };
        records.into_iter().map(read).collect()
    }

    /// Adds the writes that move this table's 0.1.0 records to their versioned keys, if any are left.
    pub fn migrate(&self, kv: &dyn Kv, batch: &mut Batch) -> Result<(), KvError> {
        for (id, released) in scan(kv, self.prefix)? {
            let Some(record) = versioned(&released) else { continue };
            if kv.get(&self.key(&id))?.is_none() {
                batch.put(self.key(&id), record);
            }
            batch.delete([self.prefix, &id].concat());
        }
        Ok(())
    }

    /// Makes release 0.1.0 fail when it reads this table's single record, instead of treating it as absent.
    pub fn block_released_reader(&self, batch: &mut Batch) {
        batch.put(self.prefix, Vec::new());
    }

    fn key(&self, id: &[u8]) -> Vec<u8> {
        [VERSIONED_PREFIX, self.prefix, id].concat()
    }

    fn decode(&self, id: &[u8], record: &[u8]) -> Result<(T, Extensions), KvError> {
        stored::decode(FIRST_VERSION, record).map_err(|error| self.unreadable(id, &error))
    }

    fn unreadable(&self, id: &[u8], error: &FormatError) -> KvError {
        KvError { reason: format!("cannot read the {} (key {}): {error}", self.what, self.key(id).escape_ascii()) }
    }
}

/// Converts a 0.1.0 value to a versioned record. Such values are never empty; see [`Table::block_released_reader`].
fn versioned(released: &[u8]) -> Option<Vec<u8>> {
    (!released.is_empty()).then(|| [&[FIRST_VERSION], released].concat())
}

/// Returns all rows under `prefix`, with the prefix stripped. Prefixes are text, so their last byte can be incremented.
fn scan(kv: &dyn Kv, prefix: &[u8]) -> Result<Vec<Pair>, KvError> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let rows = kv.scan(prefix, &end, usize::MAX)?;
    Ok(rows.into_iter().map(|(key, value)| (key[prefix.len()..].into(), value)).collect())
}

/// Parses a record id that is an 8-byte big-endian number.
pub(crate) fn parse_number(id: &[u8]) -> Option<u64> {
    id.try_into().ok().map(u64::from_be_bytes)
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
