//! Turns the records and data of a layer into objects. Equal input gives equal objects, so a restarted upload finds
//! those that it has written.

use forebay_crypto::DataKey;
use forebay_types::Uuid;

use super::record::DATA;
use super::{Data, Object, PACK_BYTES, Record, Span, Value, hash};

/// A segment ends with the record that takes it to this size.
const SEGMENT_BYTES: usize = 1 << 20;
/// A pack ends early when this many records wait for its name.
const WAITING_MAX: usize = 1 << 16;

/// A complete pack or segment.
#[derive(Debug)]
pub struct Sealed {
    /// Its key and size.
    pub object: Object,
    pub data: Vec<u8>,
}

/// Writes one layer. Records must be added in their order.
#[derive(Debug, Default)]
pub struct Packer {
    run: Uuid,
    key: Option<DataKey>,
    pack: Vec<u8>,
    /// The records since the open pack began. Those whose data is in it have an empty key.
    waiting: Vec<Record>,
    segment: Vec<u8>,
    layer: Vec<Object>,
    sealed: Vec<Sealed>,
}

impl Packer {
    /// Starts a layer whose objects belong to `run`.
    pub fn new(run: Uuid) -> Self {
        Self { run, ..Self::default() }
    }

    /// Names the objects as those of an upload that is encrypted with `key`.
    #[must_use]
    pub fn with_key(self, key: Option<DataKey>) -> Self {
        Self { key, ..self }
    }

    /// Adds a record.
    pub fn record(&mut self, record: Record) {
        self.waiting.push(record);
        if self.pack.is_empty() || self.waiting.len() >= WAITING_MAX {
            self.seal_pack();
        }
    }

    /// Adds the record of a span, and its data unless `old` has the same.
    pub fn data(&mut self, id: u64, span: &Span, old: Option<Data>, data: &[u8]) {
        let (hash, source, len) = (hash(data), span.source(), data.len() as u64);
        let value = match old.filter(|old| old.hash == hash) {
            Some(old) => Data { source, ..old },
            None => {
                if self.pack.len() as u64 + len > PACK_BYTES {
                    self.seal_pack();
                }
                let offset = self.pack.len() as u64;
                self.pack.extend_from_slice(data);
                Data { len, pack: Object::default(), offset, hash, source }
            }
        };
        self.record(Record { id, part: DATA, at: span.range.offset, value: Some(Value::Data(value)) });
    }

    /// Removes the objects that are complete.
    pub fn take(&mut self) -> Vec<Sealed> {
        std::mem::take(&mut self.sealed)
    }

    /// Completes all objects, which [`Self::take`] then returns. Returns the layer's segments.
    pub fn finish(&mut self) -> Vec<Object> {
        self.seal_pack();
        self.seal_segment();
        std::mem::take(&mut self.layer)
    }

    fn seal(&mut self, data: Vec<u8>) -> Option<Object> {
        if data.is_empty() {
            return None;
        }
        let object = Object::of(self.run, &data, self.key.as_ref());
        self.sealed.push(Sealed { object: object.clone(), data });
        Some(object)
    }

    fn seal_pack(&mut self) {
        let data = std::mem::take(&mut self.pack);
        let pack = self.seal(data);
        for mut record in std::mem::take(&mut self.waiting) {
            if let (Some(Value::Data(data)), Some(pack)) = (&mut record.value, &pack)
                && data.pack.key.is_empty()
            {
                data.pack = pack.clone();
            }
            serde_json::to_writer(&mut self.segment, &record).expect("strings and numbers always serialize");
            self.segment.push(b'\n');
            if self.segment.len() >= SEGMENT_BYTES {
                self.seal_segment();
            }
        }
    }

    fn seal_segment(&mut self) {
        let data = std::mem::take(&mut self.segment);
        let segment = self.seal(data);
        self.layer.extend(segment);
    }
}
