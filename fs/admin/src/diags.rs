//! The support bundle: one `tar.zst` file of JSON documents and logs.
//!
//! The documents are built from typed values, so keys, tokens and the comments of `site.toml` cannot reach them. The
//! webhook's URL, and the user and query parts of all other URLs, are hidden. The [`logs`] are filtered further.

pub mod logs;

use std::io::{self, Write};

use forebay_site_config::SiteConfig;
use serde_json::{Value, json};

use crate::alerts;
use crate::status::Status;

const HIDDEN: &str = "(hidden)";

/// Writes the bundle and returns the names of its files. `site` is the configuration, or why there is none.
/// `extra` holds further documents by file name, and `logs` the result of [`logs::collect`].
pub fn write(
    out: impl Write,
    status: &Status,
    site: Result<&SiteConfig, &str>,
    extra: Vec<(&'static str, Value)>,
    logs: Vec<(String, String)>,
) -> io::Result<Vec<String>> {
    let mut site = site.map_or_else(|reason| json!({ "error": reason }), |site| json!(site));
    if let Some(webhook) = site.pointer_mut("/admin/webhook").filter(|url| url.as_str() != Some("")) {
        *webhook = HIDDEN.into();
    }
    let documents = [
        ("status.json", json!(status)),
        ("alerts.json", json!(alerts::evaluate(status))),
        ("counters.json", json!(status.counters())),
        ("site.json", site),
    ];
    let mut archive = tar::Builder::new(zstd::Encoder::new(out, 0)?);
    let mut names = Vec::new();
    let documents = documents.into_iter().chain(extra).map(|(name, mut document)| {
        hide_in(&mut document);
        (name.to_owned(), format!("{document:#}\n"))
    });
    for (name, text) in documents.chain(logs.into_iter().map(|(name, text)| (name, logs::redact(&text)))) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(status.time_ms / 1000);
        archive.append_data(&mut header, format!("forebay-diags/{name}"), text.as_bytes())?;
        names.push(name);
    }
    archive.into_inner()?.finish()?.flush()?;
    Ok(names)
}

fn hide_in(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.split(' ').map(hide_in_url).collect::<Vec<_>>().join(" "),
        Value::Array(items) => items.iter_mut().for_each(hide_in),
        Value::Object(fields) => fields.values_mut().for_each(hide_in),
        _ => {}
    }
}

/// Hides the user part and the query of a word that contains a URL. A password may contain `/` or `?`, so the user
/// part reaches to the last `@`.
fn hide_in_url(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
    let (user, rest) = match rest.rsplit_once('@') {
        Some((before, _)) if before.contains('?') => return format!("{scheme}://{HIDDEN}"),
        Some((_, after)) => (format!("{HIDDEN}@"), after),
        None => (String::new(), rest),
    };
    match rest.split_once('?') {
        Some((path, _)) => format!("{scheme}://{user}{path}?{HIDDEN}"),
        None => format!("{scheme}://{user}{rest}"),
    }
}

#[cfg(test)]
#[path = "diags_tests.rs"]
mod tests;
