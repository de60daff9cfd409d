//! Reads the ends of this machine's logs, and removes what could be a secret.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::{HIDDEN, hide_in_url};

/// How much of the end of a log file is read.
const TAIL_BYTES: u64 = 1 << 20;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Whatever follows one of these words on a line is hidden. An object store's error may repeat its request.
const MARKERS: [&str; 13] = [
    "secret",
    "passw",
    "token",
    "authorization",
    "bearer",
    "credential",
    "signature",
    "sig=",
    "key=",
    "accesskey",
    "access_key",
    "account_key",
    "private_key",
];
/// A run of this many letters and digits could be a key.
const KEY_MIN_CHARS: usize = 20;

/// Returns the names and unfiltered ends of the daemons' journal and the clients' logs. A log that cannot be read
/// holds the reason.
pub async fn collect() -> Vec<(String, String)> {
    let mut logs = client_logs(Path::new("/var/log"));
    logs.push(("journal.log".into(), journal().await.unwrap_or_else(|error| format!("journalctl: {error}"))));
    logs
}

async fn journal() -> io::Result<String> {
    let mut command = tokio::process::Command::new("journalctl");
    command.args(["--no-pager", "--output=short-iso", "--lines=10000", "--unit=forebay*"]);
    let output = tokio::time::timeout(JOURNAL_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
    let output = output.await??;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub(super) fn client_logs(dir: &Path) -> Vec<(String, String)> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    // A symlink could lead to a key.
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let names = files.filter_map(|entry| entry.file_name().into_string().ok());
    let ours = names.filter(|name| name.starts_with("forebay-client") && name.ends_with(".log"));
    ours.map(|name| {
        let text = tail(&dir.join(&name)).unwrap_or_else(|error| format!("cannot be read: {error}"));
        (name, text)
    })
    .collect()
}

fn tail(path: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // A line without its beginning may have lost the word that marks its secret.
    Ok(if start == 0 { &*text } else { text.split_once('\n').map_or("", |(_, rest)| rest) }.to_owned())
}

/// Hides the private parts of URLs, the rest of a line after a [marker](MARKERS), and words that look like keys.
pub(super) fn redact(log: &str) -> String {
    let mut out = String::new();
    for line in log.lines() {
        let line = line.split(' ').map(hide_in_url).collect::<Vec<_>>().join(" ");
        let lower = line.to_ascii_lowercase();
        let end = MARKERS.iter().filter_map(|marker| Some(lower.find(marker)? + marker.len())).min();
        let is_separator = |c: char| !c.is_ascii_alphanumeric();
        for piece in line[..end.unwrap_or(line.len())].split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            out += if word.len() < KEY_MIN_CHARS { word } else { HIDDEN };
            out += &piece[word.len()..];
        }
        out += if end.is_some() { HIDDEN } else { "" };
        out.push('\n');
    }
    out
}
