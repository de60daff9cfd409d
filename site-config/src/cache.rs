//! `[cache]`, `[limits]` and `[[prestage]]`: what stays in the hot tier.

use std::path::Path;

use forebay_directive::Uri;
use serde::{Deserialize, Serialize};

use crate::schema::SiteConfig;
use crate::value::Seconds;

/// A share of the hot tier in whole percent, written as a fraction such as `0.92`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Percent(pub u8);

impl TryFrom<f64> for Percent {
    type Error = String;

    fn try_from(fraction: f64) -> Result<Self, String> {
        match (0.0..=1.0).contains(&fraction) {
            true => Ok(Self((fraction * 100.0).round() as u8)),
            false => Err(format!("{fraction} is not a share of the hot tier; write a number from 0 to 1, as in 0.85")),
        }
    }
}

impl From<Percent> for f64 {
    fn from(percent: Percent) -> Self {
        Self::from(percent.0) / 100.0
    }
}

/// `[cache]`: when datasets are evicted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cache {
    /// Above this, datasets are evicted and no space is granted.
    pub high: Percent,
    /// Unused datasets are evicted down to this.
    pub low: Percent,
    /// A job that is expected to start later than this gives its space to jobs that start sooner.
    pub pin_horizon: Seconds,
    /// How long after its last use an evicted dataset keeps its names.
    pub keep_names: Seconds,
}

impl Default for Cache {
    fn default() -> Self {
        Self { high: Percent(92), low: Percent(85), pin_horizon: Seconds(86_400), keep_names: Seconds(7 * 86_400) }
    }
}

/// `[limits]`: what one user may keep hot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Share of the hot tier that one user may pin and prefetch, or recall at once.
    pub pinned_per_user: Percent,
    /// Whether users may evict their own files.
    pub users_evict: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self { pinned_per_user: Percent(25), users_evict: true }
    }
}

/// One `[[prestage]]` entry: a source that is kept hot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Prestage {
    /// The source, as in an `in` line, without substitutions. Required.
    pub source: String,
    /// Where the source is linked, as the nodes see it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Globs of the files to include.
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    pub exclude: Vec<String>,
    /// Interval at which the source is listed again.
    pub refresh: Seconds,
    /// The user who reads the source and owns the dataset.
    pub user: String,
}

impl Default for Prestage {
    fn default() -> Self {
        let (source, include, exclude) = Default::default();
        Self { source, path: None, include, exclude, refresh: Seconds(86_400), user: "root".into() }
    }
}

/// Reports the values that cannot work, each with its section, key, cause and remedy.
pub(crate) fn check(config: &SiteConfig, refuse: &mut impl FnMut(&str, &str, String, &str)) {
    if config.cache.low >= config.cache.high {
        refuse("cache", "low", "the low watermark is not below the high one".to_owned(), "lower it, or raise high");
    }
    for entry in &config.prestage {
        let is_path = entry.path.is_none() && entry.source.starts_with('/');
        if !is_path && let Err(error) = Uri::parse(&entry.source.replace('%', "%%")) {
            let what = format!("source {:?} cannot be used: {error}", entry.source);
            refuse("prestage", "", what, "write source = \"s3://bucket/prefix/\"");
        }
        if let Some(path) = entry.path.as_ref().or(is_path.then_some(&entry.source))
            && (Uri::parse_source(&path.replace('%', "%%")).is_err()
                || !Path::new(path).starts_with(&config.node.mount))
        {
            let what = format!("{path:?} is no plain path below {}", config.node.mount.display());
            refuse("prestage", "", what, "write it as the nodes see it");
        }
        if is_path && !(entry.include.is_empty() && entry.exclude.is_empty()) {
            refuse("prestage", "", format!("{:?} is read in place", entry.source), "remove include and exclude");
        }
        if entry.refresh.0 == 0 {
            refuse("prestage", "", format!("refresh of {:?} is zero", entry.source), "write at least \"1s\"");
        }
    }
}
