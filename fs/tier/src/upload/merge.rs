//! Merges the layers of a manifest in order of `id`, with one segment of each layer in memory.

use std::collections::VecDeque;

use super::{Malformed, Object, Parts, Record};

#[derive(Debug)]
struct Layer {
    unread: VecDeque<Object>,
    records: VecDeque<Record>,
    last: Option<(u64, u8, u64)>,
}

/// The state of a merge. The caller [feeds](Self::feed) it the segments that it [wants](Self::wanted).
#[derive(Debug)]
pub struct Merge {
    layers: Vec<Layer>,
}

impl Merge {
    /// Starts to merge layers, of which later ones override earlier ones.
    pub fn new(layers: &[Vec<Object>]) -> Self {
        let layer =
            |segments: &Vec<Object>| Layer { unread: segments.clone().into(), records: VecDeque::new(), last: None };
        Self { layers: layers.iter().map(layer).collect() }
    }

    /// Returns a layer and its next segment, if the layer may have more records of its first inode.
    pub fn wanted(&self) -> Option<(usize, Object)> {
        self.layers.iter().enumerate().find_map(|(index, layer)| {
            let (first, last) = (layer.records.front(), layer.records.back());
            let is_short = first.map(|record| record.id) == last.map(|record| record.id);
            layer.unread.front().filter(|_| is_short).map(|segment| (index, segment.clone()))
        })
    }

    /// Adds the data of the segment that [`Self::wanted`] returned.
    ///
    /// # Errors
    /// [`Malformed`] unless the data has the segment's hash, and consists of sorted records.
    pub fn feed(&mut self, layer: usize, data: &[u8]) -> Result<(), Malformed> {
        let layer = &mut self.layers[layer];
        if !layer.unread.pop_front().is_some_and(|segment| segment.is_named_after(data)) {
            return Err(Malformed("its data does not have the hash in its name".to_owned()));
        }
        for record in serde_json::Deserializer::from_slice(data).into_iter::<Record>() {
            let record = record.map_err(|error| Malformed(format!("it has an invalid record: {error}")))?;
            if layer.last >= Some(record.key()) {
                return Err(Malformed(format!("a record of inode {} is out of order", record.id)));
            }
            layer.last = Some(record.key());
            layer.records.push_back(record);
        }
        Ok(())
    }

    /// Removes the next inode, once no segment is wanted. Its values are empty if a later layer has removed it.
    pub fn pop(&mut self) -> Option<(u64, Parts)> {
        let id = self.layers.iter().filter_map(|layer| layer.records.front()).map(|record| record.id).min()?;
        let mut parts = Parts::new();
        for layer in &mut self.layers {
            let count = layer.records.partition_point(|record| record.id == id);
            for Record { part, at, value, .. } in layer.records.drain(..count) {
                match value {
                    Some(value) => parts.insert((part, at), value),
                    None => parts.remove(&(part, at)),
                };
            }
        }
        Some((id, parts))
    }
}
