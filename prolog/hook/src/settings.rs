//! A hook's settings: from the command line, else `site.toml`, else the defaults. They never come from the environment,
//! which users can influence.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_control::node::{DEFAULT_JOB_DIR, DEFAULT_SOCKET};
use forebay_control::stager::{DEFAULT_JOURNAL, endings_dir};
use forebay_site_config::{SiteConfig, SiteError};

/// Path of the site's configuration, unless `--site` overrides it.
pub const DEFAULT_SITE: &str = "/etc/forebay/site.toml";
/// Maximum size of `site.toml`, in bytes.
const MAX_SITE_BYTES: u64 = 1 << 20;
/// Maximum budget, so that a mistyped unit does not block a node for days.
const MAX_BUDGET: Duration = Duration::from_secs(3600);

/// An unusable setting. The hook continues with the default.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// An unknown flag, or one without its value.
    #[error("{flag}: {reason}; valid options are --site FILE, --socket PATH, --job-dir DIR, --budget-ms N")]
    Flag {
        flag: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// `site.toml` exists, but is unreadable or invalid.
    #[error("{}: {reason}; defaults are used until `forebay-site check` passes", path.display())]
    Site {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

/// A hook's socket, directories and time budget.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Path of `site.toml`.
    pub site: PathBuf,
    /// The daemon's socket.
    pub socket: PathBuf,
    /// Directory of job state files.
    pub job_dir: PathBuf,
    /// On the controller: the directory in which the endings of jobs are recorded for the stager.
    pub endings_dir: PathBuf,
    /// Maximum time that the hook may take.
    pub budget: Duration,
}

impl Settings {
    /// Loads the settings. The hook's budget is `[section] key` of `site.toml`, written as in `15s`, or else `default`.
    /// Always returns usable settings along with any problems, because a hook must not abort.
    pub fn load(
        args: impl Iterator<Item = OsString>,
        (section, key): (&str, &str),
        default: Duration,
    ) -> (Self, Vec<SettingsError>) {
        let mut problems = Vec::new();
        let flags = Flags::parse(args, &mut problems);
        let site_path = flags.site.unwrap_or_else(|| PathBuf::from(DEFAULT_SITE));
        let site = read_site(&site_path).unwrap_or_else(|reason| {
            problems.push(SettingsError::Site { path: site_path.clone(), reason });
            toml::Table::new()
        });
        let text = |section: &str, key: &str| site.get(section)?.get(key)?.as_str().map(str::to_owned);
        let budget = text(section, key).and_then(|words| {
            let parsed = parse_duration(&words);
            if parsed.is_none() {
                let reason = format!("[{section}] {key} = {words:?} is not a duration of at most 1h, such as \"15s\"");
                problems.push(SettingsError::Site { path: site_path.clone(), reason });
            }
            parsed
        });
        let settings = Self {
            socket: flags.socket.or_else(|| text("socket", "node").map(PathBuf::from)).unwrap_or(DEFAULT_SOCKET.into()),
            job_dir: flags.job_dir.unwrap_or(DEFAULT_JOB_DIR.into()),
            endings_dir: endings_dir(Path::new(text("store", "journal").as_deref().unwrap_or(DEFAULT_JOURNAL))),
            budget: flags.budget.or(budget).unwrap_or(default),
            site: site_path,
        };
        (settings, problems)
    }

    /// Reads the whole site configuration, which mounting and requeueing need; `None` if the node has none.
    pub fn site_config(&self) -> Result<Option<SiteConfig>, SiteError> {
        if self.site.exists() { SiteConfig::load(&self.site).map(Some) } else { Ok(None) }
    }
}

#[derive(Default)]
struct Flags {
    site: Option<PathBuf>,
    socket: Option<PathBuf>,
    job_dir: Option<PathBuf>,
    budget: Option<Duration>,
}

impl Flags {
    fn parse(mut args: impl Iterator<Item = OsString>, problems: &mut Vec<SettingsError>) -> Self {
        let mut flags = Self::default();
        while let Some(flag) = args.next() {
            let name = flag.to_string_lossy().into_owned();
            if !["--site", "--socket", "--job-dir", "--budget-ms"].contains(&name.as_str()) {
                problems.push(SettingsError::Flag { flag: name, reason: "unknown" });
                continue;
            }
            let Some(value) = args.next() else {
                problems.push(SettingsError::Flag { flag: name, reason: "value expected" });
                break;
            };
            match name.as_str() {
                "--site" => flags.site = Some(value.into()),
                "--socket" => flags.socket = Some(value.into()),
                "--job-dir" => flags.job_dir = Some(value.into()),
                _ => match value.to_str().and_then(|v| v.parse().ok()).map(Duration::from_millis) {
                    Some(budget) if !budget.is_zero() && budget <= MAX_BUDGET => flags.budget = Some(budget),
                    _ => problems.push(SettingsError::Flag { flag: name, reason: "1 to 3600000 expected" }),
                },
            }
        }
        flags
    }
}

/// Reads `site.toml`. A missing file counts as empty.
fn read_site(path: &Path) -> Result<toml::Table, String> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(toml::Table::new()),
        Err(e) => return Err(e.to_string()),
    };
    let mut bytes = Vec::new();
    file.take(MAX_SITE_BYTES + 1).read_to_end(&mut bytes).map_err(|e| e.to_string())?;
    if bytes.len() as u64 > MAX_SITE_BYTES {
        return Err(format!("longer than {MAX_SITE_BYTES} bytes"));
    }
    let text = String::from_utf8(bytes).map_err(|e| e.to_string())?;
    text.parse::<toml::Table>().map_err(|e| e.message().to_owned())
}

/// Parses a duration: an integer followed by `ms`, `s`, `m` or `h`, above zero and at most 1 hour.
fn parse_duration(words: &str) -> Option<Duration> {
    let digits = words.trim_end_matches(|c: char| c.is_ascii_lowercase());
    let value: u64 = digits.parse().ok()?;
    let unit_ms = match &words[digits.len()..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    let duration = Duration::from_millis(value.checked_mul(unit_ms)?);
    (!duration.is_zero() && duration <= MAX_BUDGET).then_some(duration)
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
