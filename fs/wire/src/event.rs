//! The cluster's event log: what has happened, in order, and who caused it.

use forebay_types::Uuid;
use serde::{Deserialize, Serialize};

/// Number of events that the log keeps. Each further event replaces the oldest.
pub const KEPT_EVENTS: usize = 10_000;
/// Most events in one [`EventPage`].
pub const EVENTS_PER_PAGE: u32 = 256;
/// Longest text of an event, in bytes. A longer one is truncated.
pub const MAX_TEXT_BYTES: usize = 1024;
/// Longest name of an actor, in bytes. A longer one is truncated.
pub const MAX_ACTOR_BYTES: usize = 128;

/// What an event is about.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum EventCategory {
    /// The cluster as a whole, and its settings.
    Cluster,
    /// A storage host.
    Host,
    /// A drive.
    Drive,
    /// Data that moves between drives.
    Rebuild,
    /// A filesystem or its quotas.
    Filesystem,
    /// A cold tier.
    Tier,
    /// A dataset.
    Dataset,
    /// The staging of a job.
    Job,
    /// An alert that was raised or cleared.
    Alert,
    /// Credentials, export rules, and access to the API.
    Access,
}

/// How serious an event is, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum EventSeverity {
    /// No action is needed.
    Info,
    /// An administrator should look at it.
    Warning,
    /// Data or service is at risk.
    Critical,
}

/// What an event says.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct EventBody {
    /// What it is about.
    pub category: EventCategory,
    /// How serious it is.
    pub severity: EventSeverity,
    /// Who caused it, such as `root@login1`.
    pub actor: String,
    /// What happened. It never contains a credential.
    pub text: String,
}

/// An event in the log. It is both sent and stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LoggedEvent {
    /// Its position in the log, from 1 and without gaps. It defines the order of events.
    pub sequence: u64,
    /// The id of the request that recorded it, if it was recorded on request.
    pub request: Option<Uuid>,
    /// The wall clock of the cluster group's leader, in seconds since 1970. It can go backwards.
    pub time_s: i64,
    /// What it says.
    pub body: EventBody,
}

/// Selects events. All conditions must hold.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct EventQuery {
    /// Only events with a higher sequence number.
    pub after: u64,
    /// Only events with a lower sequence number.
    pub before: Option<u64>,
    /// Only events of these categories; empty for all.
    pub categories: Vec<EventCategory>,
    /// Only events of at least this severity.
    pub severity: EventSeverity,
    /// Only events at or after this time, in seconds since 1970.
    pub since_s: Option<i64>,
    /// Whether to begin with the newest match and go back in time.
    pub newest_first: bool,
    /// Most events to return; at most [`EVENTS_PER_PAGE`] are returned.
    pub limit: u32,
}

/// The first events that match a query.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct EventPage {
    /// The events, in the order that the query asked for.
    pub events: Vec<LoggedEvent>,
    /// Whether further events match.
    pub more: bool,
}
