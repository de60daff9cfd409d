//! Records and lists the cluster's events.

use forebay_client::{ClientError, Cluster};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::event::{EventBody, EventCategory, EventQuery, EventSeverity, LoggedEvent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Declares the JSON form of a wire enum, with its names and conversions.
macro_rules! named_enum {
    ($(#[$meta:meta])* $name:ident, $wire:ident, $($variant:ident $text:literal $doc:literal,)+) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
        $(#[$meta])*
        #[serde(rename_all = "lowercase")]
        pub enum $name {
            $(#[doc = $doc] $variant,)+
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(match self { $(Self::$variant => $text,)+ })
            }
        }

        impl std::str::FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $($text => Ok(Self::$variant),)+
                    _ => Err(format!("'{}' is not one of {}", text.escape_debug(), [$($text),+].join(", "))),
                }
            }
        }

        impl From<$wire> for $name {
            fn from(value: $wire) -> Self {
                match value { $($wire::$variant => Self::$variant,)+ }
            }
        }

        impl From<$name> for $wire {
            fn from(value: $name) -> Self {
                match value { $($name::$variant => Self::$variant,)+ }
            }
        }
    };
}

named_enum! {
    /// The subject of an event.
    Category, EventCategory,
    Cluster "cluster" "The cluster as a whole, and its settings.",
    Host "host" "A storage host.",
    Drive "drive" "A drive.",
    Rebuild "rebuild" "Data that moves between drives.",
    Filesystem "filesystem" "A filesystem or its quotas.",
    Tier "tier" "A cold tier.",
    Dataset "dataset" "A dataset.",
    Job "job" "The staging of a job.",
    Alert "alert" "An alert that was raised or cleared.",
    Access "access" "Credentials, export rules, organizations, keys, and access to the API.",
}

named_enum! {
    /// How serious an event is.
    #[schemars(rename = "EventSeverity")]
    Severity, EventSeverity,
    Info "info" "No action is needed.",
    Warning "warning" "An administrator should look at it.",
    Critical "critical" "Data or service is at risk.",
}

/// An entry of the event log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// Its position in the log, which defines the order of events.
    pub sequence: u64,
    /// When it was recorded, in seconds since 1970.
    pub time_s: i64,
    /// Its subject.
    pub category: Category,
    /// How serious it is.
    pub severity: Severity,
    /// Who caused it; `cluster` for the cluster itself.
    pub actor: String,
    /// What happened.
    pub text: String,
}

impl From<LoggedEvent> for Event {
    fn from(LoggedEvent { sequence, time_s, body, .. }: LoggedEvent) -> Self {
        let EventBody { category, severity, actor, text } = body;
        Self { sequence, time_s, category: category.into(), severity: severity.into(), actor, text }
    }
}

/// Selects events. All conditions must hold.
#[derive(Clone, Debug)]
pub struct Filter {
    /// Only these categories; empty for all.
    pub categories: Vec<Category>,
    /// Only events of at least this severity.
    pub severity: Option<Severity>,
    /// Only events at or after this time, in seconds since 1970.
    pub since_s: Option<i64>,
    /// Return the first matches after this sequence number, instead of the newest matches.
    pub after: Option<u64>,
    /// Most events to return.
    pub limit: usize,
}

impl Default for Filter {
    fn default() -> Self {
        Self { categories: Vec::new(), severity: None, since_s: None, after: None, limit: 100 }
    }
}

/// Appends an event, and returns its sequence number. `text` must not contain a credential.
pub async fn record(
    cluster: &Cluster,
    actor: &str,
    category: Category,
    severity: Severity,
    text: &str,
) -> Result<u64, ClientError> {
    record_once(cluster, Cluster::new_task_id()?, actor, (category, severity), text).await
}

/// [`record`] that appends nothing if the log has an event with this `id`.
pub(crate) async fn record_once(
    cluster: &Cluster,
    id: forebay_types::Uuid,
    actor: &str,
    (category, severity): (Category, Severity),
    text: &str,
) -> Result<u64, ClientError> {
    let body =
        EventBody { category: category.into(), severity: severity.into(), actor: actor.into(), text: text.into() };
    match cluster.ask(&ClusterRequest::RecordEvent { id, body }).await? {
        ClusterReply::EventRecorded(sequence) => Ok(sequence),
        _ => Err(ClientError::UnexpectedReply { what: "RecordEvent" }),
    }
}

/// Returns the events that `filter` selects, oldest first.
pub async fn list(cluster: &Cluster, filter: &Filter) -> Result<Vec<Event>, ClientError> {
    let mut query = EventQuery {
        after: filter.after.unwrap_or(0),
        before: None,
        categories: filter.categories.iter().copied().map(Into::into).collect(),
        severity: filter.severity.unwrap_or(Severity::Info).into(),
        since_s: filter.since_s,
        newest_first: filter.after.is_none(),
        limit: 0,
    };
    let mut events: Vec<Event> = Vec::new();
    while events.len() < filter.limit {
        query.limit = u32::try_from(filter.limit - events.len()).unwrap_or(u32::MAX);
        let ClusterReply::Events(page) = cluster.ask(&ClusterRequest::Events(query.clone())).await? else {
            return Err(ClientError::UnexpectedReply { what: "Events" });
        };
        let last = page.events.last().map(|event| event.sequence);
        events.extend(page.events.into_iter().map(Event::from));
        match last.filter(|_| page.more) {
            Some(last) if query.newest_first => query.before = Some(last),
            Some(last) => query.after = last,
            None => break,
        }
    }
    events.sort_by_key(|event| event.sequence);
    Ok(events)
}
