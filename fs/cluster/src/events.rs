//! The event log: the newest [`KEPT_EVENTS`] events, stored as records of the cluster group.
//!
//! An event joins the batch of the change that it describes, so both are committed or neither is.

pub(crate) mod event_text;

use std::collections::{BTreeMap, VecDeque};

use forebay_env::{Batch, Kv, KvError};
use forebay_types::Uuid;
use forebay_wire::access::ROOT;
use forebay_wire::event::{
    EVENTS_PER_PAGE, EventBody, EventPage, EventQuery, KEPT_EVENTS, LoggedEvent, MAX_ACTOR_BYTES, MAX_TEXT_BYTES,
};

use crate::records::{Table, parse_number};

/// Events, keyed by sequence number.
pub(crate) const EVENTS: Table<LoggedEvent> = Table::new("event", b"c/event/");
/// The organization that sees an event, by sequence number. Most events have none.
pub(crate) const AUDIENCES: Table<u32> = Table::new("organization of an event", b"c/event-organization/");

/// In-memory copy of the stored events, oldest first.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    events: VecDeque<LoggedEvent>,
    audiences: BTreeMap<u64, u32>,
    /// The time that new events get, in seconds since 1970.
    pub time_s: i64,
}

impl EventLog {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let events = EVENTS.load(kv, parse_number)?.into_iter().map(|(_, event)| event).collect();
        Ok(Self { events, audiences: AUDIENCES.load(kv, parse_number)?.into_iter().collect(), ..Self::default() })
    }

    /// Appends an event and returns its sequence number. A repeated `request` returns the number of its first event.
    pub fn append(&mut self, request: Option<Uuid>, body: EventBody, stores: &mut Batch) -> u64 {
        self.append_for(ROOT, request, body, stores)
    }

    /// [`Self::append`] of an event that an organization sees.
    pub fn append_for(
        &mut self,
        organization: u32,
        request: Option<Uuid>,
        mut body: EventBody,
        stores: &mut Batch,
    ) -> u64 {
        if let Some(known) = request.and_then(|id| self.events.iter().rfind(|event| event.request == Some(id))) {
            return known.sequence;
        }
        truncate(&mut body.actor, MAX_ACTOR_BYTES);
        truncate(&mut body.text, MAX_TEXT_BYTES);
        let sequence = self.events.back().map_or(1, |last| last.sequence + 1);
        let event = LoggedEvent { sequence, request, time_s: self.time_s, body };
        EVENTS.put(stores, &sequence.to_be_bytes(), &event);
        self.events.push_back(event);
        if organization != ROOT {
            AUDIENCES.put(stores, &sequence.to_be_bytes(), &organization);
            self.audiences.insert(sequence, organization);
        }
        for oldest in self.events.drain(..self.events.len().saturating_sub(KEPT_EVENTS)) {
            EVENTS.delete(stores, &oldest.sequence.to_be_bytes());
            if self.audiences.remove(&oldest.sequence).is_some() {
                AUDIENCES.delete(stores, &oldest.sequence.to_be_bytes());
            }
        }
        sequence
    }

    pub fn page(&self, query: &EventQuery) -> EventPage {
        self.page_among(|_| true, query)
    }

    /// [`Self::page`] among the events that an organization sees.
    pub fn page_of(&self, organization: u32, query: &EventQuery) -> EventPage {
        self.page_among(|sequence| self.audiences.get(&sequence) == Some(&organization), query)
    }

    fn page_among(&self, is_seen: impl Fn(u64) -> bool, query: &EventQuery) -> EventPage {
        let mut matches = self.events.iter().filter(|event| is_seen(event.sequence)).filter(|event| {
            event.sequence > query.after
                && query.before.is_none_or(|before| event.sequence < before)
                && (query.categories.is_empty() || query.categories.contains(&event.body.category))
                && event.body.severity >= query.severity
                && query.since_s.is_none_or(|since| event.time_s >= since)
        });
        let mut next = || if query.newest_first { matches.next_back() } else { matches.next() };
        let events = std::iter::from_fn(&mut next).take(query.limit.min(EVENTS_PER_PAGE) as usize).cloned().collect();
        EventPage { events, more: next().is_some() }
    }
}

/// Shortens `text` to at most `bytes`, and marks the cut.
fn truncate(text: &mut String, bytes: usize) {
    const MARK: &str = "...";
    if text.len() > bytes {
        let end = (0..=bytes - MARK.len()).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text.replace_range(end.., MARK);
        text.shrink_to_fit();
    }
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
