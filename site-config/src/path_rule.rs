//! `[[path_rule]]`: paths that are recalled before every job and exported or evicted after it, without directives.

use forebay_directive::{ExpandError, Substitutions, Uri, expand};
use serde::{Deserialize, Serialize};

/// One `[[path_rule]]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "RuleForm", into = "RuleForm")]
pub struct PathRule(RuleForm);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleForm {
    path: String,
    #[serde(default)]
    recall: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    export: Option<String>,
    #[serde(default)]
    overwrite: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evict: Option<String>,
}

impl TryFrom<RuleForm> for PathRule {
    type Error = String;

    fn try_from(form: RuleForm) -> Result<Self, String> {
        let path = &form.path;
        let plain = path.replace("%%", "-").replace("%j", "1").replace("%u", "u");
        let components = plain.strip_prefix('/').map(|rest| rest.trim_suffix('/').split('/'));
        if !components.is_some_and(|mut all| all.all(|one| !matches!(one, "" | "." | ".."))) || plain.contains('%') {
            return Err(format!(
                "path '{path}' cannot be used; write it from the filesystem's root with at most %j and %u, as in \
                 \"/project/%j\""
            ));
        }
        if matches!(plain.split('/').nth(1), Some("job" | ".forebay")) {
            return Err(format!("path '{path}' belongs to the stager; choose one outside /job and /.forebay"));
        }
        for uri in form.export.iter().chain(&form.evict) {
            Uri::parse(uri).map_err(|error| format!("{}; {}", error.text, error.remedy))?;
        }
        if form.evict.as_ref().is_some_and(|tier| tier.contains('%')) {
            return Err("evict names a tier; write the tier's URL without substitutions".to_owned());
        }
        if form.overwrite && form.export.is_none() {
            return Err(format!("the rule for '{path}' has nothing to overwrite; add export or remove overwrite"));
        }
        if !form.recall && form.export.is_none() && form.evict.is_none() {
            return Err(format!("the rule for '{path}' does nothing; add recall, export or evict"));
        }
        Ok(Self(form))
    }
}

impl From<PathRule> for RuleForm {
    fn from(rule: PathRule) -> Self {
        rule.0
    }
}

impl PathRule {
    /// The rule's path for one job, from the root of the filesystem.
    pub fn path(&self, job: u32, user: &str) -> Result<String, ExpandError> {
        let with = Substitutions { job, user: user.to_owned(), ..Substitutions::default() };
        expand(self.0.path.trim_end_matches('/'), &with)
    }

    /// Whether the path is recalled before the job starts.
    pub fn recalls(&self) -> bool {
        self.0.recall
    }

    /// Where the path is copied after the job has ended.
    pub fn export(&self) -> Option<Uri> {
        self.0.export.as_deref().and_then(|uri| Uri::parse(uri).ok())
    }

    /// Whether the export replaces existing objects.
    pub fn overwrites(&self) -> bool {
        self.0.overwrite
    }

    /// The URL of the tier to which the path is evicted after the job has ended.
    pub fn evict(&self) -> Option<&str> {
        self.0.evict.as_deref()
    }
}

#[cfg(test)]
#[path = "path_rule_tests.rs"]
mod tests;
