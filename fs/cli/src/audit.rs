//! Records the changes that the cluster group does not see, such as quotas and evictions, as events.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::{ArgMatches, CommandFactory};
use forebay_admin::events::{self, Category, Severity};
use forebay_client::Cluster;

/// How long a command waits for its event to be recorded.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The command's last cluster handle. It already knows the leader and is connected, so the event takes one round trip.
static CLUSTER: Mutex<Option<Cluster>> = Mutex::new(None);

/// Makes [`record_command`] use this handle.
pub fn remember(cluster: &Cluster) {
    *CLUSTER.lock().unwrap_or_else(PoisonError::into_inner) = Some(cluster.clone());
}

/// Returns the name that events show for this process: `user@node`, after the API token that it acts for.
pub fn actor() -> String {
    let uid = nix::unistd::getuid();
    let user = nix::unistd::User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name);
    let token = std::env::var("FOREBAY_ACTOR").map(|name| name + " via ").unwrap_or_default();
    format!("{token}{user}@{}", nix::unistd::gethostname().unwrap_or_default().to_string_lossy())
}

/// Records a change that has been made. A failure is only a warning, because the change stands.
pub async fn record(cluster: &Cluster, category: Category, text: &str) {
    let actor = actor();
    let reason =
        match tokio::time::timeout(TIMEOUT, events::record(cluster, &actor, category, Severity::Info, text)).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the cluster does not answer".to_owned(),
        };
    tracing::warn!("the change was made, but may be missing from the event log: {reason}; see 'forebay status'");
}

/// Records this process's command, which has ended with exit code `code`, if it was a change.
pub async fn record_command(code: u8) {
    let Some(cluster) = CLUSTER.lock().unwrap_or_else(PoisonError::into_inner).take() else { return };
    let Ok(matches) = crate::Arguments::command().try_get_matches() else { return };
    let Some(category) = change(&matches, code) else { return };
    let text = describe(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()));
    record(&cluster, category, &text).await;
}

/// Returns the category of the change that a command has made, unless the cluster group or the stager records it.
fn change(mut matches: &ArgMatches, code: u8) -> Option<Category> {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    match (words.as_slice(), code) {
        (["fs", "quota", "set" | "unset"], 0) => Some(Category::Filesystem),
        (["fs", "import" | "export" | "recall" | "evict"] | ["fs", "tier", "fetch" | "release"], 0)
        | (["fs", "tier", "policy", "set" | "clear"], 0) => Some(Category::Tier),
        (["fs", "snapshot", "upload"] | ["fs", "download"], 0) => Some(Category::Tier),
        (["fs", "tier", "collect"], 0) if !matches.get_flag("dry_run") => Some(Category::Tier),
        // Code 1 reports findings.
        (["fsck"], 0 | 1) if matches.get_flag("repair") => Some(Category::Filesystem),
        (["scrub"], 0 | 1) if !matches.get_flag("status") => Some(Category::Drive),
        _ => None,
    }
}

/// Formats a command line without its global flags. A URL that could hold a password or a signature is hidden.
fn describe(mut words: impl Iterator<Item = String>) -> String {
    let mut text = "ran forebay".to_owned();
    while let Some(word) = words.next() {
        match word.split('=').next() {
            Some("--hosts" | "--key" | "--site") if !word.contains('=') => drop(words.next()),
            Some("--hosts" | "--key" | "--site" | "--json" | "--") => {}
            _ if word.contains("://") && word.contains(['@', '?']) => text += " (hidden)",
            _ if word.is_empty() || word.contains(char::is_whitespace) => text += &format!(" {word:?}"),
            _ => text += &format!(" {word}"),
        }
    }
    text
}

#[cfg(test)]
#[path = "audit_tests.rs"]
mod tests;
