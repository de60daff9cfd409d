//! `forebay link`: directories that follow a source.

use forebay_admin::operations::link::{Link, state};
use forebay_admin::operations::{Connection, Refused};
use forebay_control::dataset::LinkStatus;
use forebay_control::text::{short_date, short_duration};
use forebay_program::console::printable;

use crate::dataset::{ID_CHARS, refused, selection};
use crate::output::{Output, bytes, table};

pub fn run(connection: &Connection, link: &Link, output: &Output) -> anyhow::Result<u8> {
    let reply = match link.send(connection) {
        Ok(reply) => reply,
        Err(error) => return error.downcast().map(|Refused(refusal)| refused(refusal, output)),
    };
    let none = if link.removes() { "removed" } else { "no links" };
    output.print(
        &serde_json::to_value(&reply)?,
        || if reply.links.is_empty() { none.into() } else { text(&reply.links) },
    );
    Ok(0)
}

fn row(link: &LinkStatus) -> Vec<String> {
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    vec![
        printable(&link.path),
        link.uid.to_string(),
        state(link),
        or_none(link.version.as_ref().and_then(|id| id.get(..ID_CHARS)).map(str::to_owned)),
        link.files.to_string(),
        bytes(link.bytes),
        link.readers.clone(),
        or_none(link.refresh_s.map(short_duration)),
        or_none(link.listed_s.map(short_date)),
        selection(&link.uri, &link.include, &link.exclude),
    ]
}

fn text(links: &[LinkStatus]) -> String {
    let heading = ["PATH", "UID", "STATE", "VERSION", "FILES", "SIZE", "READERS", "REFRESH", "LISTED", "SOURCE"];
    let rows: Vec<_> = std::iter::once(heading.map(str::to_owned).to_vec()).chain(links.iter().map(row)).collect();
    let mut lines = vec![table(&rows)];
    for link in links {
        let waits = link.waits_for_job.map(|job| format!("changes after job {job}; new jobs get the newest version"));
        let problem = link.problem.as_ref().map(|it| format!("{}; {} ({})", it.text, it.remedy, it.code));
        lines.extend(waits.into_iter().chain(problem).map(|note| printable(&format!("{}: {note}", link.path))));
    }
    lines.join("\n")
}
