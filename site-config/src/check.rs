//! Parses and validates `site.toml`, and lists how a configuration differs from the defaults.
//!
//! Keys are checked against the serialised defaults, so that the schema is defined in only one place.

use std::path::Path;

use forebay_directive::grammar::nearest;
use forebay_directive::lookalike::Lookalike;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use toml::de::{DeTable, DeValue, Deserializer};

use crate::error::{Fault, SiteError};
use crate::schema::SiteConfig;
use crate::value::DatasetMount;
use crate::{IoLimit, LdapRole};

/// Planned keys and sections that this release does not support, each with a hint on what applies instead.
const LATER: &[(&str, &str)] = &[
    ("socket.shim", "the burst buffer gate uses socket.stagerd"),
    ("store.sync", "the journal is always synchronous"),
    ("store.ha_peer", "a second stager stands by without any setting"),
    ("store.lease", "the lease lasts as long as a client's session"),
    ("slurm.api", "Slurm is read with squeue"),
    ("slurm.url", "Slurm is read with squeue"),
    ("slurm.api_versions", "Slurm is read with squeue"),
    ("slurm.fallback", "Slurm is read with squeue"),
    ("slurm.full_reconcile", "every poll compares every record: set slurm.poll"),
    ("slurm.min_poll_interval", "set slurm.poll"),
    ("slurm.user_token", "Slurm is read with squeue"),
    ("slurm.comment_rate", "set slurm.comment_min_interval"),
    ("gate.bb_max_stage", "each job chooses gate=bb itself"),
    ("gate.release_margin", "jobs are released when their data is staged"),
    ("gate.lazy_allowed", "the lazy gate is allowed"),
    ("gate.late_wait", "a job that starts early recalls data as it reads"),
    ("gate.partial_min", "each input sets its own ready=N%"),
    ("gate.on_stagerd_down", "jobs wait while the stager is down"),
    ("stage_in.horizon", "staging starts when a job is submitted"),
    ("stage_in.lead_factor", "staging starts when a job is submitted"),
    ("stage_in.max_active_jobs", "set stage_in.max_transfers"),
    ("stage_in.part", "transfers choose their own sizes"),
    ("stage_in.coalesce", "transfers choose their own sizes"),
    ("stage_in.verify", "size and etag are always verified"),
    ("stage_out.attached_max", "a job with gate=bb stays in STAGE_OUT until its outputs are delivered or parked"),
    ("stage_out.priority_boost", "outputs have no priorities in this release"),
    ("stage_out.default_when", "outputs are copied after success unless they set when="),
    ("flush.dirty_max_per_node", "the client bounds its own dirty data"),
    ("flush.on_expire", "the client keeps flushing, and the node is not drained"),
    ("breaker.max_drain_fraction", "set breaker.max_drains"),
    ("breaker.action", "an open breaker stops draining"),
    ("node.client", "the mount is a systemd unit, see: forebay-site gen systemd"),
    ("node.mountpoint_guard", "the hooks always check the mount"),
    ("notify.webhook", "users are notified in the admin comment"),
    ("paths.posix", "attach cold tiers with: forebay fs tier attach"),
    ("cache.reserve_scratch", "each job reserves its scratch capacity="),
    ("cache.policy", "the least valuable dataset is evicted first"),
    ("cache.min_residency", "the least valuable dataset is evicted first"),
    ("fairness", "users take turns"),
    ("limits.stage_in_per_user", "set limits.pinned_per_user"),
    ("limits.files_per_manifest", "only limits.pinned_per_user is enforced"),
    ("limits.out_objects_per_job", "only limits.pinned_per_user is enforced"),
    ("limits.active_jobs_per_user", "only limits.pinned_per_user is enforced"),
    ("limits.charge", "each user's quota is charged a dataset's full size"),
    ("array", "every array task is staged alike"),
    ("endpoints", "attach cold tiers with: forebay fs tier attach"),
    ("log", "daemons log to standard error"),
    ("compat", "there are no other directive formats in this release"),
];

/// Maximum budget of a hook, in seconds. A node can do nothing else while the hook runs.
const MAX_HOOK_BUDGET_S: u64 = 3_600;

/// Returns the file's text, or the position of its first byte that is not UTF-8.
pub(crate) fn decode(bytes: &[u8], path: &Path) -> Result<String, SiteError> {
    forebay_program::input::text(bytes).map_err(|found| {
        let [line, column] = [found.line, found.column].map(|number| u32::try_from(number).unwrap_or(u32::MAX));
        let (text, remedy) = ("this byte is not valid UTF-8 text".into(), "save the file as UTF-8".into());
        let fault = Fault { line, column, key: String::new(), text, remedy };
        SiteError::Refused { path: path.to_path_buf(), faults: vec![fault] }
    })
}

/// Parses and checks `text`.
pub(crate) fn parse(text: &str, path: &Path) -> Result<SiteConfig, SiteError> {
    let refused = |faults| SiteError::Refused { path: path.to_path_buf(), faults };
    let tree = DeTable::parse(text).map_err(|found| refused(vec![syntax(text, &found)]))?;
    let mut faults = Vec::new();
    unknown_keys(text, tree.get_ref(), &mut faults);
    if !faults.is_empty() {
        return Err(refused(faults));
    }
    let wrong = |found| refused(vec![wrong_value(text, &tree, &found)]);
    let config = SiteConfig::deserialize(Deserializer::from(tree.clone())).map_err(wrong)?;
    let faults = impossible(text, &tree, &config);
    match faults.is_empty() {
        true => Ok(config),
        false => Err(refused(faults)),
    }
}

/// Returns the line and column of a byte offset, both counted from 1. The column is in characters.
fn position(text: &str, at: usize) -> (u32, u32) {
    let before = &text.as_bytes()[..at.min(text.len())];
    let line_start = before.iter().rposition(|b| *b == b'\n').map_or(0, |newline| newline + 1);
    let lines = before.iter().filter(|b| **b == b'\n').count();
    let characters = String::from_utf8_lossy(&before[line_start..]).chars().count();
    (u32::try_from(lines + 1).unwrap_or(u32::MAX), u32::try_from(characters + 1).unwrap_or(u32::MAX))
}

fn fault_at(text: &str, at: usize, key: &str, what: String, remedy: String) -> Fault {
    let (line, column) = position(text, at);
    Fault { line, column, key: key.to_owned(), text: what, remedy }
}

fn syntax(text: &str, found: &toml::de::Error) -> Fault {
    let at = found.span().map_or(0, |span| span.start);
    let line = text.split('\n').nth(position(text, at).0 as usize - 1).unwrap_or_default();
    let before_comment = line.split('#').next().unwrap_or_default();
    if let Some(lookalike) = before_comment.chars().find_map(Lookalike::of) {
        let what = format!("{} (the line has {lookalike})", found.message());
        return fault_at(text, at, "", what, "type the line again in ASCII".to_owned());
    }
    fault_at(text, at, "", found.message().to_owned(), "write it as TOML, as in site.example.toml".to_owned())
}

/// Returns the default configuration as a JSON tree of sections and keys.
fn known() -> Value {
    serde_json::to_value(SiteConfig::blank()).unwrap_or_default()
}

fn unknown_keys(text: &str, tree: &DeTable<'_>, faults: &mut Vec<Fault>) {
    let known = known();
    for (section, value) in tree {
        let at = section.span().start;
        let name: &str = section.get_ref();
        let Some(keys) = known.get(name) else {
            faults.push(unknown(text, at, name, name, &known, "section or key"));
            continue;
        };
        // A section without default keys has the site's own names as keys.
        let has_keys = keys.as_object().is_some_and(|keys| !keys.is_empty());
        let (DeValue::Table(table), true) = (value.get_ref(), has_keys) else { continue };
        for key in table.keys() {
            let inner: &str = key.get_ref();
            if keys.get(inner).is_none() {
                let full = format!("{name}.{inner}");
                faults.push(unknown(text, key.span().start, &full, inner, keys, &format!("key of [{name}]")));
            }
        }
    }
    faults.sort_by_key(|fault| (fault.line, fault.column));
}

fn unknown(text: &str, at: usize, full: &str, name: &str, among: &Value, what: &str) -> Fault {
    let later = LATER.iter().find(|(key, _)| *key == full).map(|(_, instead)| *instead);
    if let Some(instead) = later {
        let what = format!("is not available in this release ({instead})");
        return fault_at(text, at, full, what, "remove it".to_owned());
    }
    let names: Vec<&str> = among.as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
    let near = nearest(name, names.iter().copied());
    let near = near.map(|near| format!(", nearest is '{near}'")).unwrap_or_default();
    fault_at(text, at, full, format!("unknown {what}{near}"), format!("valid names are {}", names.join(", ")))
}

/// Returns the key that contains byte offset `at`, as in `gate.default`.
fn key_at(tree: &DeTable<'_>, at: usize) -> String {
    for (section, value) in tree {
        if let DeValue::Table(table) = value.get_ref() {
            for (key, inner) in table {
                if key.span().start <= at && at < inner.span().end {
                    return format!("{}.{}", section.get_ref(), key.get_ref());
                }
            }
        }
        if section.span().start <= at && at < value.span().end {
            return section.get_ref().to_string();
        }
    }
    String::new()
}

fn wrong_value(text: &str, tree: &toml::Spanned<DeTable<'_>>, found: &toml::de::Error) -> Fault {
    let Some(span) = found.span().filter(|span| !span.is_empty()) else {
        let remedy = "add it, as in site.example.toml".to_owned();
        return Fault { line: 0, column: 0, key: String::new(), text: found.message().to_owned(), remedy };
    };
    let key = key_at(tree.get_ref(), span.start);
    let example = key
        .split_once('.')
        .and_then(|(section, key)| known().get(section)?.get(key).cloned())
        .filter(|value| value.as_str() != Some("") && value.as_array().is_none_or(|list| !list.is_empty()));
    let message = found.message();
    let (what, remedy) = match (message.split_once("; "), example) {
        (Some((what, remedy)), _) => (what.to_owned(), remedy.to_owned()),
        (None, Some(value)) => (message.to_owned(), format!("use the same form as the default, {value}")),
        (None, None) => (message.to_owned(), "write it as in site.example.toml".to_owned()),
    };
    fault_at(text, span.start, &key, what, remedy)
}

/// Returns the byte offset of a key's value, or of its section if the key is absent.
fn span_of(tree: &DeTable<'_>, section: &str, key: &str) -> usize {
    let Some((name, value)) = tree.get_key_value(section) else { return 0 };
    match value.get_ref() {
        DeValue::Table(table) => table.get(key).map_or(name.span().start, |value| value.span().start),
        _ => value.span().start,
    }
}

/// Finds values that are well formed but cannot work.
fn impossible(text: &str, tree: &toml::Spanned<DeTable<'_>>, config: &SiteConfig) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut refuse = |section: &str, key: &str, what: String, remedy: &str| {
        let full = if key.is_empty() { section.to_owned() } else { format!("{section}.{key}") };
        faults.push(fault_at(text, span_of(tree.get_ref(), section, key), &full, what, remedy.to_owned()));
    };
    if config.schema != SiteConfig::SCHEMA {
        refuse("schema", "", format!("schema {} is not supported by this release", config.schema), "write schema = 1");
    }
    for (section, key, name) in
        [("cluster", "name", &config.cluster.name), ("storage", "filesystem", &config.storage.filesystem)]
    {
        if forebay_directive::check_name(name).is_err() {
            refuse(section, key, format!("'{name}' is not a valid name"), "use letters, digits, '.', '_' and '-'");
        }
    }
    crate::cache::check(config, &mut refuse);
    if config.storage.hosts.is_empty() {
        refuse(
            "storage",
            "hosts",
            "the list is empty".to_owned(),
            "list at least one storage host, as in hosts = [\"st1:7000\"]",
        );
    }
    for (section, key, path) in config.every_path() {
        let written = path.to_str().unwrap_or_default();
        let plain =
            |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '"' | '\'' | '\\' | '%' | '$' | '#');
        if !path.is_absolute() || !written.chars().all(plain) {
            let remedy = "write an absolute path without spaces, quotes, %, $ and #";
            refuse(section, key, format!("'{}' cannot be used", path.display()), remedy);
        }
    }
    for (section, key, seconds) in [
        ("slurm", "poll", config.slurm.poll),
        ("gate", "hold_max", config.gate.hold_max),
        ("node", "prolog_budget", config.node.prolog_budget),
        ("flush", "epilog_budget", config.flush.epilog_budget),
    ] {
        if seconds.0 == 0 {
            refuse(section, key, "the duration is zero".to_owned(), "write at least \"1s\"");
        }
    }
    for (section, key, seconds) in
        [("node", "prolog_budget", config.node.prolog_budget), ("flush", "epilog_budget", config.flush.epilog_budget)]
    {
        if seconds.0 > MAX_HOOK_BUDGET_S {
            refuse(section, key, format!("{seconds} would block a node"), "write at most \"1h\"");
        }
    }
    for (what, remedy) in config.access.iter().filter_map(crate::AccessRule::fault) {
        refuse("access", "", what, remedy);
    }
    let as_rule = |url: &String| crate::AccessRule { tier: url.clone(), ..Default::default() };
    for (what, remedy) in config.shared_tier.keys().filter_map(|url| as_rule(url).fault()) {
        refuse("shared_tier", "", what, remedy);
    }
    if config.remote.port == 0 {
        refuse("remote", "port", "0 is not a port".to_owned(), "write enabled = false to turn remote requests off");
    }
    if config.stage_in.max_transfers == 0 {
        refuse("stage_in", "max_transfers", "no transfer could ever start".to_owned(), "write at least 1");
    }
    for (section, key, what, remedy) in crate::healing::impossible(config) {
        refuse(section, key, what.to_owned(), remedy);
    }
    for (key, what, remedy) in config.admin.impossible() {
        refuse("admin", key, what.to_owned(), remedy);
    }
    if let Some((key, what, remedy)) = impossible_bypass(config) {
        refuse("bypass", key, what.to_owned(), remedy);
    }
    for (section, key, what, remedy) in impossible_services(config) {
        refuse(section, key, what.to_owned(), remedy);
    }
    faults
}

/// The values of workspaces, the directory, I/O limits and gateways that cannot work, each with its section,
/// its key, the cause and the remedy.
fn impossible_services(config: &SiteConfig) -> Vec<(&'static str, &'static str, &'static str, &'static str)> {
    let within = |section| move |(key, what, remedy)| (section, key, what, remedy);
    let mut found = Vec::from_iter(config.workspace.impossible().map(within("workspace")));
    found.extend(config.ldap.impossible(!config.ldap_role.is_empty()).map(within("ldap")));
    found.extend(config.ldap_role.iter().filter_map(LdapRole::impossible).map(within("ldap_role")));
    found.extend(config.io_limit.iter().filter_map(IoLimit::impossible).map(within("io_limit")));
    found.extend(config.s3.impossible().map(within("s3")));
    let of_shares = config.share.iter().enumerate().filter_map(|(at, share)| share.impossible(&config.share[..at]));
    found.extend(of_shares.map(within("share")));
    found.extend(config.gateways.impossible().map(within("gateways")));
    found
}

/// The first key of `[bypass]` that cannot work, with the cause and the remedy.
fn impossible_bypass(config: &SiteConfig) -> Option<(&'static str, &'static str, &'static str)> {
    let has = |path: &Path, separators: &[char]| path.to_string_lossy().contains(separators);
    let main = &config.node.mount;
    match &config.bypass.dataset_mount {
        _ if has(&config.bypass.library, &[':']) => {
            Some(("library", "a colon would split the path in LD_PRELOAD", "use a path without one"))
        }
        DatasetMount::At(path) if has(path, &[',', ':']) => {
            Some(("dataset_mount", "a comma or colon would split the path in mount options", "use a path without one"))
        }
        DatasetMount::At(path) if path.starts_with(main) || main.starts_with(path) => {
            Some(("dataset_mount", "one mount would be inside the other", "choose a directory beside [node] mount"))
        }
        _ => None,
    }
}

/// One setting that is not the default.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Difference {
    /// The key, as in `gate.default`.
    pub key: String,
    /// The default value; null if the key has none.
    pub default: Value,
    /// The configured value.
    pub value: Value,
}

/// The settings of `config` that differ from the defaults, in alphabetical order. A list of entries is one setting.
/// Secrets are hidden.
pub fn differences(config: &SiteConfig) -> Vec<Difference> {
    let (known, effective) = (known(), serde_json::to_value(config).unwrap_or_default());
    let mut found = Vec::new();
    for (section, value) in effective.as_object().into_iter().flatten() {
        let settings = match value.as_object() {
            Some(keys) => keys.iter().map(|(key, it)| (format!("{section}.{key}"), &known[section][key], it)).collect(),
            None => vec![(section.clone(), &known[section], value)],
        };
        for (key, default, value) in settings.into_iter().filter(|(_, default, value)| default != value) {
            let none = default.as_str() == Some("") || default.as_array().is_some_and(Vec::is_empty);
            let default = if none { Value::Null } else { default.clone() };
            let hidden = config.admin.without_secret().filter(|_| key == "admin.webhook");
            found.push(Difference { key, default, value: hidden.map_or_else(|| value.clone(), Value::from) });
        }
    }
    found
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;
