//! Merges Forebay's lines of `slurm.conf` with a site's settings.
//!
//! Slurm keeps only the last value of a repeated key, so each generated line must also hold what the site already has
//! in that key. Merging the result again changes nothing, which is how `forebay-site doctor` checks a running cluster.

use std::collections::BTreeMap;

use crate::schema::SiteConfig;
use crate::value::SlurmVersion;

/// The first Slurm release that accepts several `Prolog` and `Epilog` lines.
const SEVERAL_HOOKS: SlurmVersion = SlurmVersion::Release(24, 5);
/// Slurm shows a timeout that is not set as this value or above.
const NO_TIMEOUT_S: u64 = 65_534;
/// Keys that change scheduling for all jobs. Staging works without them.
const POLICY_KEYS: [&str; 3] = ["SchedulerParameters", "PriorityFlags", "JobRequeue"];

/// A site's Slurm settings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlurmSettings {
    /// The values of each key, in order. Keys are in lower case.
    values: BTreeMap<String, Vec<String>>,
}

impl SlurmSettings {
    /// Reads the output of `scontrol show config`, or the text of `slurm.conf` with its includes expanded.
    pub fn parse(text: &str) -> Self {
        let mut settings = Self::default();
        for line in text.replace("\r\n", "\n").replace("\\\n", "").lines() {
            let line = line.split('#').next().unwrap_or_default();
            match line.split_once('=') {
                Some((key, value)) if key.ends_with([' ', '\t']) || value.starts_with([' ', '\t']) => {
                    settings.add(key, value);
                }
                _ => {
                    let pairs = line.split_whitespace().filter_map(|word| word.split_once('='));
                    pairs.for_each(|(key, value)| settings.add(key, value));
                }
            }
        }
        settings
    }

    fn add(&mut self, key: &str, value: &str) {
        // scontrol numbers the values of a key that may be repeated, as in `Prolog[0]`.
        let key = key.split('[').next().unwrap_or_default().trim().to_ascii_lowercase();
        let value = value.trim().trim_matches('"');
        if !matches!(value, "" | "(null)") {
            self.values.entry(key).or_default().push(value.to_owned());
        }
    }

    /// Returns every value of a key that may be repeated.
    pub fn all(&self, key: &str) -> &[String] {
        self.values.get(&key.to_ascii_lowercase()).map_or(&[], Vec::as_slice)
    }

    /// Returns the value in effect, or `None` if the key is not set.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.all(key).last().map(String::as_str)
    }

    /// Returns the controller's version, which only `scontrol show config` reports.
    pub fn version(&self) -> Option<SlurmVersion> {
        SlurmVersion::find_in(self.get("SLURM_VERSION")?)
    }
}

/// Whether to change the settings that affect the scheduling of all jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SitePolicy {
    /// Add Forebay's recommended flags.
    Extend,
    /// Leave them as the site has them.
    Keep,
}

/// A key whose merged value differs from the site's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub key: String,
    /// The merged value.
    pub value: String,
    /// Whether staging fails without it; otherwise it is only recommended.
    pub required: bool,
}

/// The result of a merge.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Merged {
    /// The lines to include at the end of `slurm.conf`.
    pub text: String,
    /// The keys that these lines change.
    pub changes: Vec<Change>,
    /// What the administrator must do by hand before staging works.
    pub manual_steps: Vec<String>,
    /// Site settings that were kept or dropped, each with the consequence.
    pub notes: Vec<String>,
}

/// Merges [`super::slurm_conf`] with `site`. `runs(setting, hook)` returns whether a `Prolog` or `Epilog` value of the
/// site runs Forebay's program `hook`, for example through a glob or a wrapper script.
pub fn merge_slurm_conf(
    config: &SiteConfig,
    version: SlurmVersion,
    site: &SlurmSettings,
    policy: SitePolicy,
    runs: &dyn Fn(&str, &str) -> bool,
) -> Merged {
    let mut merger = Merger { config, version, site, policy, runs, merged: Merged::default() };
    let (mut body, mut comments) = (String::new(), String::new());
    let ours = super::slurm_conf(config, version);
    // The first paragraph is the header, which is replaced.
    for line in ours.lines().skip_while(|line| !line.is_empty()) {
        let Some((key, wanted)) = line.split_once('=').filter(|_| !line.starts_with('#')) else {
            comments += &format!("{line}\n");
            continue;
        };
        if let Some(value) = merger.value(key, wanted) {
            body += &format!("{comments}{key}={value}\n");
        }
        comments.clear();
    }
    let mut merged = merger.merged;
    let except = if version >= SEVERAL_HOOKS { ", except Prolog and Epilog, which add up" } else { "" };
    merged.text = format!(
        "\
# Forebay's part of slurm.conf for Slurm {}, by `forebay-site gen slurm.conf`, merged with the site's settings.
# Include it at the end of slurm.conf, and remove the keys below from slurm.conf{except}.
# Restart slurmctld and every slurmd afterwards; `scontrol reconfigure` is not enough.
",
        version.max(SlurmVersion::OLDEST)
    );
    merged.text.extend(merged.manual_steps.iter().map(|step| format!("# REQUIRED: {step}\n")));
    merged.text.extend(merged.notes.iter().map(|note| format!("# Note: {note}\n")));
    merged.text += &body;
    merged
}

struct Merger<'a> {
    config: &'a SiteConfig,
    version: SlurmVersion,
    site: &'a SlurmSettings,
    policy: SitePolicy,
    runs: &'a dyn Fn(&str, &str) -> bool,
    merged: Merged,
}

impl Merger<'_> {
    /// Returns the value to write for `key`, or `None` if the site's own line stays.
    fn value(&mut self, key: &str, wanted: &str) -> Option<String> {
        let current = self.site.get(key);
        match key {
            _ if self.policy == SitePolicy::Keep && POLICY_KEYS.contains(&key) => current.map(str::to_owned),
            // That plugin has no use for the flags, so Slurm does not show them.
            "PriorityFlags" if current.is_none() && self.site.get("PriorityType") == Some("priority/basic") => {
                Some(wanted.to_owned())
            }
            "PrologFlags" | "SchedulerParameters" | "PriorityFlags" | "JobSubmitPlugins" => {
                Some(self.list(key, wanted))
            }
            "Prolog" | "Epilog" => self.hook(key, wanted),
            "PrologEpilogTimeout" | "PrologTimeout" | "EpilogTimeout" => self.timeout(key, wanted),
            "BatchStartTimeout" => Some(self.batch_start_timeout(key, wanted)),
            "JobCompType" | "JobCompLoc" => self.job_completion(key, wanted),
            _ => match current {
                None => Some(self.change(key, wanted)),
                Some(current) if current.eq_ignore_ascii_case(wanted) => Some(wanted.to_owned()),
                Some(current) => {
                    self.merged.notes.push(format!("{key}={current} is kept; Forebay recommends {key}={wanted}"));
                    Some(current.to_owned())
                }
            },
        }
    }

    fn change(&mut self, key: &str, value: &str) -> String {
        let required = matches!(key, "Prolog" | "Epilog" | "PrologFlags" | "JobSubmitPlugins");
        self.merged.changes.push(Change { key: key.to_owned(), value: value.to_owned(), required });
        value.to_owned()
    }

    fn list(&mut self, key: &str, wanted: &str) -> String {
        let current = self.site.get(key).unwrap_or_default();
        let mut items: Vec<&str> = current.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
        let before = items.clone();
        if key == "PrologFlags" && items.iter().any(|item| item.eq_ignore_ascii_case("NoHold")) {
            items.retain(|item| !item.eq_ignore_ascii_case("NoHold"));
            self.merged.notes.push("PrologFlags=NoHold is removed, because Slurm refuses it with Contain".to_owned());
        }
        for item in wanted.split(',') {
            if !items.iter().any(|has| has.trim_start_matches("job_submit/").eq_ignore_ascii_case(item)) {
                items.push(item);
            }
        }
        if items == before { items.join(",") } else { self.change(key, &items.join(",")) }
    }

    fn hook(&mut self, key: &str, ours: &str) -> Option<String> {
        let all = self.site.all(key);
        let several = self.version >= SEVERAL_HOOKS;
        let current = if several { all } else { &all[all.len().saturating_sub(1)..] };
        if current.iter().any(|setting| setting == ours) {
            return Some(ours.to_owned());
        }
        if current.iter().any(|setting| (self.runs)(setting, ours)) {
            return None;
        }
        let Some(setting) = current.first().filter(|_| !several) else { return Some(self.change(key, ours)) };
        let how = match setting.contains(['*', '?']) {
            true => format!("add a symlink to {ours} that this pattern matches"),
            false => format!(
                "link it and {ours} into one directory and set {key}=DIRECTORY/*, or call {ours} from it and exit \
                 with its status"
            ),
        };
        self.merged.manual_steps.push(format!("{key}={setting} does not run Forebay's {key}: on every node, {how}"));
        None
    }

    fn seconds(&self, key: &str) -> Option<u64> {
        self.site.get(key)?.split(' ').next()?.parse().ok()
    }

    /// The site's limit for a hook, if it has one.
    fn hook_timeout_s(&self, key: &str) -> Option<u64> {
        self.seconds(key).or(self.seconds("PrologEpilogTimeout")).filter(|seconds| (1..NO_TIMEOUT_S).contains(seconds))
    }

    /// Slurm 26.11 warns if it is below the Prolog's own timeout.
    fn batch_start_timeout(&mut self, key: &str, wanted: &str) -> String {
        let prolog_s = self.hook_timeout_s("PrologTimeout").filter(|_| self.version >= super::SEPARATE_TIMEOUTS);
        let least_s = prolog_s.unwrap_or(0).max(wanted.parse().unwrap_or(0));
        match self.seconds(key) {
            Some(seconds) if seconds >= least_s => seconds.to_string(),
            _ => self.change(key, &least_s.to_string()),
        }
    }

    fn timeout(&mut self, key: &str, wanted: &str) -> Option<String> {
        let libexec = &self.config.paths.libexec;
        let hooks = ["Prolog", "Epilog", "PrologSlurmctld", "EpilogSlurmctld"].map(|key| self.site.all(key));
        let has_own_hooks = hooks.concat().iter().any(|hook| !std::path::Path::new(hook).starts_with(libexec));
        match self.hook_timeout_s(key) {
            Some(seconds) if seconds >= wanted.parse().unwrap_or(0) => Some(seconds.to_string()),
            // A new limit could kill the site's own hooks, and Slurm would then drain the node.
            None if has_own_hooks => {
                let note = format!("{key} stays unlimited for the site's own hooks; Forebay's need {wanted} s");
                self.merged.notes.push(note);
                None
            }
            _ => Some(self.change(key, wanted)),
        }
    }

    fn job_completion(&mut self, key: &str, wanted: &str) -> Option<String> {
        let Some(kind) = self.site.get("JobCompType").filter(|kind| !kind.ends_with("none")) else {
            return Some(self.change(key, wanted));
        };
        let location = self.site.get("JobCompLoc").map(std::path::Path::new);
        if kind.ends_with("script") && location.is_some_and(|path| path.starts_with(&self.config.paths.libexec)) {
            return Some(wanted.to_owned());
        }
        if key == "JobCompType" {
            let consequence = "the stager needs sacct to learn how jobs ended while it was stopped";
            self.merged.notes.push(format!("JobCompType={kind} is kept, so {consequence}"));
        }
        None
    }
}

#[cfg(test)]
#[path = "merge_tests.rs"]
mod tests;
