//! `forebay events`: shows the cluster's event log.

use chrono::{DateTime, NaiveDate, NaiveTime, Utc};
use forebay_admin::events::{self, Category, Event, Filter, Severity};
use forebay_admin::operations::Connection;

use crate::output::{Output, table};

#[derive(clap::Args)]
pub struct Arguments {
    /// Only these categories: cluster, host, drive, rebuild, filesystem, tier, dataset, job, alert, access.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    category: Vec<Category>,
    /// Only events since a time: an age such as 2h, a UTC date such as 2026-05-01, or 2026-05-01T08:00:00+02:00.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_since(text, Utc::now().timestamp()))]
    since: Option<i64>,
    /// Only events of at least this severity: info, warning or critical.
    #[arg(long, value_name = "LEVEL")]
    severity: Option<Severity>,
    /// Show at most this many of the newest events.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Parses an age or a point in time to seconds since 1970.
fn parse_since(text: &str, now_s: i64) -> Result<i64, String> {
    let time = || DateTime::parse_from_rfc3339(text).ok().map(|time| time.timestamp());
    let date = || text.parse::<NaiveDate>().ok().map(|date| date.and_time(NaiveTime::MIN).and_utc().timestamp());
    let age = || forebay_directive::parse_duration_s(text).ok().map(|age| now_s.saturating_sub_unsigned(age));
    let forms = "give an age such as 2h, a date such as 2026-05-01, or a time such as 2026-05-01T08:00:00Z";
    time().or_else(date).or_else(age).ok_or_else(|| forms.to_owned())
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let Arguments { category, since, severity, limit } = arguments;
    let filter = Filter { categories: category, severity, since_s: since, after: None, limit: limit as usize };
    let cluster = connection.cluster()?;
    let events = events::list(&cluster, &filter).await?;
    output.print(&serde_json::to_value(&events)?, || text(&events));
    Ok(())
}

fn text(events: &[Event]) -> String {
    if events.is_empty() {
        return "no events".into();
    }
    let heading = ["NUMBER", "TIME", "SEVERITY", "CATEGORY", "ACTOR", "EVENT"].map(str::to_owned).to_vec();
    let rows = events.iter().map(|event| {
        let time = DateTime::from_timestamp(event.time_s, 0);
        vec![
            event.sequence.to_string(),
            time.map_or_else(|| "-".into(), |time| time.format("%Y-%m-%dT%H:%M:%SZ").to_string()),
            event.severity.to_string(),
            event.category.to_string(),
            event.actor.clone(),
            event.text.clone(),
        ]
    });
    table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
