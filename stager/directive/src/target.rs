//! Sources and destinations: URIs, scratch paths, and the `%` substitutions in both.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{Code, ExpandError, ValueError};
use crate::grammar::{MAX_TARGET_BYTES, SUBSTITUTIONS};
use crate::value::check_name;

const URI_REMEDY: &str = "write s3://bucket/prefix/ or file:///absolute/path/";
const PATH_REMEDY: &str = "write the scratch directory's name, a colon and a relative path, as in work:results/";
const COMPONENT_REMEDY: &str = "write a path without '//', '.' and '..'";
const SNAPSHOT_SCHEME: &str = "snapshot://";
const SUBSTITUTION_REMEDY: &str = "use %A %a %j %u %x %d, or %% for a percent sign";

/// The values of the substitutions for one job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Substitutions {
    /// `%j`: the job's id.
    pub job: u32,
    /// `%A`: the array's job id, or the job's own if it is not an array task.
    pub array_job: Option<u32>,
    /// `%a`: the array task's index.
    pub array_task: Option<u32>,
    /// `%u`: the user's name.
    pub user: String,
    /// `%x`: the job's name.
    pub job_name: String,
    /// `%d`: the job's working directory, absolute.
    pub work_dir: String,
}

/// Replaces the substitutions in `template`. User and job name are refused where they would change the shape of a
/// path: a job called `../other` must not write beside its own results.
pub fn expand(template: &str, with: &Substitutions) -> Result<String, ExpandError> {
    let mut out = String::with_capacity(template.len());
    let mut letters = template.chars();
    while let Some(c) = letters.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        let component = |letter: char, value: &str| {
            let fits = !value.is_empty() && value != "." && value != ".." && !value.contains('/');
            if fits && !value.chars().any(char::is_control) {
                return Ok(value.to_owned());
            }
            Err(ExpandError::Unusable { template: template.to_owned(), letter, value: value.to_owned() })
        };
        let letter = letters.next();
        out.push_str(&match letter {
            Some('%') => "%".to_owned(),
            Some('j') => with.job.to_string(),
            Some('A') => with.array_job.unwrap_or(with.job).to_string(),
            Some('a') => with
                .array_task
                .ok_or_else(|| ExpandError::NotAnArrayTask { template: template.to_owned() })?
                .to_string(),
            Some('u') => component('u', &with.user)?,
            Some('x') => component('x', &with.job_name)?,
            Some('d') => plain_directory(&with.work_dir),
            _ => {
                let reason = unknown_substitution(letter);
                return Err(ExpandError::Template { template: template.to_owned(), reason });
            }
        });
    }
    Ok(out)
}

/// Removes `.`, `..` and repeated or final slashes, which Slurm keeps after `sbatch --chdir`.
fn plain_directory(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/').filter(|name| !matches!(*name, "" | ".")) {
        if name == ".." {
            names.pop();
        } else {
            names.push(name);
        }
    }
    let root = if path.starts_with('/') && !names.is_empty() { "/" } else { "" };
    format!("{root}{}", names.join("/"))
}

fn unknown_substitution(letter: Option<char>) -> ValueError {
    let text = match letter {
        Some(letter) => format!("unknown substitution '%{letter}'"),
        None => "incomplete substitution '%' at the end".to_owned(),
    };
    ValueError::new(Code::Value, text, SUBSTITUTION_REMEDY)
}

fn check_template(text: &str) -> Result<(), ValueError> {
    let mut letters = text.chars();
    while letters.by_ref().any(|c| c == '%') {
        let letter = letters.next();
        if !letter.is_some_and(|letter| letter == '%' || SUBSTITUTIONS.contains(&letter)) {
            return Err(unknown_substitution(letter));
        }
    }
    Ok(())
}

/// Checks the `/`-separated components of `path`, the last of which may be empty.
fn check_components(path: &str) -> Result<(), ValueError> {
    let body = path.trim_suffix('/');
    for component in body.split('/') {
        if matches!(component, "" | "." | "..") {
            let text = format!("path '{path}' has the component '{component}'");
            return Err(ValueError::new(Code::Value, text, COMPONENT_REMEDY));
        }
    }
    Ok(())
}

fn check_length(text: &str) -> Result<(), ValueError> {
    if text.len() > MAX_TARGET_BYTES || text.bytes().any(|b| b.is_ascii_control()) {
        let text = format!("the URI or path exceeds {MAX_TARGET_BYTES} bytes or has a control character");
        return Err(ValueError::new(Code::Value, text, "shorten it"));
    }
    Ok(())
}

/// A place in a cold tier, a snapshot or the filesystem, substitutions replaced.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// Objects of an S3 bucket.
    S3 {
        bucket: String,
        /// Key, or prefix of keys where it ends in `/` or is empty.
        key: String,
    },
    /// Files of a directory that every storage host sees.
    File {
        /// Absolute path.
        path: String,
    },
    /// Blobs of an Azure container.
    Azure {
        container: String,
        /// Name, or prefix of names where it ends in `/` or is empty.
        key: String,
    },
    /// Objects of a Google Cloud Storage bucket.
    Gcs {
        bucket: String,
        /// Key, or prefix of keys where it ends in `/` or is empty.
        key: String,
    },
    /// Files of a snapshot of the job's filesystem.
    Snapshot {
        /// The snapshot's name.
        name: String,
        /// Path below the snapshot's root; empty for all of it.
        path: String,
    },
    /// An absolute path, as the nodes see it.
    Path(String),
}

fn is_absolute(text: &str) -> bool {
    text.starts_with('/') || text.starts_with("%d/")
}

/// Splits `snapshot://NAME/path` into the name and the path. Returns `None` for any other scheme.
pub fn split_snapshot(uri: &str) -> Option<(&str, &str)> {
    uri.strip_prefix(SNAPSHOT_SCHEME).map(|rest| rest.split_once('/').unwrap_or((rest, "")))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, key } => write!(f, "s3://{bucket}/{key}"),
            Self::File { path } => write!(f, "file://{path}"),
            Self::Azure { container, key } => write!(f, "az://{container}/{key}"),
            Self::Gcs { bucket, key } => write!(f, "gs://{bucket}/{key}"),
            Self::Snapshot { name, path } => write!(f, "{SNAPSHOT_SCHEME}{name}/{path}"),
            Self::Path(path) => f.write_str(path.trim_suffix('/')),
        }
    }
}

fn snapshot_place(name: &str, path: &str) -> Result<Place, ValueError> {
    let may_start = |c: char| c.is_ascii_alphanumeric() || c == '%';
    let allowed = |c: char| may_start(c) || matches!(c, '.' | '_' | '-');
    if name.len() > 63 || !name.starts_with(may_start) || !name.chars().all(allowed) {
        let text = format!("'{name}' is not a valid snapshot name");
        return Err(ValueError::new(Code::Value, text, "write snapshot://NAME/path"));
    }
    if !path.is_empty() {
        check_components(path)?;
    }
    Ok(Place::Snapshot { name: name.to_owned(), path: path.to_owned() })
}

fn place(text: &str) -> Result<Place, ValueError> {
    let bad = |text: String| ValueError::new(Code::Value, text, URI_REMEDY);
    check_length(text)?;
    if is_absolute(text) {
        return check_components(text.trim_prefix('/')).map(|()| Place::Path(text.to_owned()));
    }
    if let Some((name, path)) = split_snapshot(text) {
        return snapshot_place(name, path);
    }
    let Some((scheme, rest)) = text.split_once("://") else {
        if text.starts_with("posix:") {
            let what = "the scheme 'posix:' is not available in this release";
            return Err(ValueError::new(Code::Unsupported, what, URI_REMEDY));
        }
        return Err(bad(format!("'{text}' is not a URI")));
    };
    match scheme {
        "s3" | "az" | "gs" => {
            let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
            let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '%');
            if bucket.is_empty() || bucket.len() > 63 || !bucket.chars().all(allowed) || bucket.starts_with('.') {
                return Err(bad(format!("'{bucket}' is not a valid bucket name")));
            }
            if !key.is_empty() {
                check_components(key)?;
            }
            let (bucket, key) = (bucket.to_owned(), key.to_owned());
            Ok(match scheme {
                "az" => Place::Azure { container: bucket, key },
                "gs" => Place::Gcs { bucket, key },
                _ => Place::S3 { bucket, key },
            })
        }
        "file" => {
            let inner = rest.trim_prefix('/');
            if !is_absolute(rest) || inner.is_empty() {
                return Err(bad(format!("'{text}' is not an absolute path below '/'")));
            }
            check_components(inner)?;
            Ok(Place::File { path: rest.to_owned() })
        }
        _ => Err(ValueError::new(
            Code::Unsupported,
            format!("the scheme '{scheme}://' is not available in this release"),
            URI_REMEDY,
        )),
    }
}

/// A URI with substitutions not yet replaced.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Uri(String);

impl Uri {
    /// Validates the syntax of a place in a cold tier, without checking that it exists.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let uri = Self::parse_source(text)?;
        if uri.is_path() {
            return Err(ValueError::new(Code::Value, format!("'{text}' is not a URI"), URI_REMEDY));
        }
        if uri.is_snapshot() {
            let text = format!("'{text}' is in a snapshot, which only the directive 'in' can name");
            return Err(ValueError::new(Code::Value, text, URI_REMEDY));
        }
        Ok(uri)
    }

    /// Like [`Self::parse`], for the source of an input, which may also be in a snapshot or a path.
    pub fn parse_source(text: &str) -> Result<Self, ValueError> {
        check_template(text)?;
        place(text)?;
        Ok(Self(text.to_owned()))
    }

    /// Whether it names a place in a snapshot.
    pub fn is_snapshot(&self) -> bool {
        split_snapshot(&self.0).is_some()
    }

    /// Whether it is a path of the filesystem.
    pub fn is_path(&self) -> bool {
        is_absolute(&self.0)
    }

    /// The text as written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The last component of the path, or the bucket where there is none; what `as=` defaults to.
    pub fn last_component(&self) -> &str {
        let body = self.0.trim_suffix('/');
        body.rsplit('/').next().unwrap_or("")
    }

    /// Expands the substitutions for one job.
    pub fn resolve(&self, with: &Substitutions) -> Result<Place, ExpandError> {
        let expanded = expand(&self.0, with)?;
        place(&expanded).map_err(|reason| ExpandError::Shape { template: self.0.clone(), expanded, reason })
    }
}

impl TryFrom<String> for Uri {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        Self::parse_source(&text)
    }
}

impl From<Uri> for String {
    fn from(uri: Uri) -> Self {
        uri.0
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A path in a scratch of the job, with substitutions not yet replaced. Written `scratch:path`. An absolute path
/// is in no scratch, so that name is empty.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ScratchPath {
    scratch: String,
    path: String,
}

impl ScratchPath {
    /// Checks the form; whether the scratch is declared is checked where all statements are known.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        check_template(text)?;
        check_length(text)?;
        if is_absolute(text) {
            return place(text).map(|_| Self { scratch: String::new(), path: text.to_owned() });
        }
        let Some((scratch, path)) = text.split_once(':') else {
            return Err(ValueError::new(
                Code::Value,
                format!("'{text}' does not start with the name of a scratch directory"),
                PATH_REMEDY,
            ));
        };
        check_name(scratch)?;
        if path.starts_with('/') {
            return Err(ValueError::new(Code::Value, format!("'{text}' is not relative"), PATH_REMEDY));
        }
        if !path.is_empty() {
            check_components(path)?;
        }
        Ok(Self { scratch: scratch.to_owned(), path: path.to_owned() })
    }

    /// Name of the scratch.
    pub fn scratch(&self) -> &str {
        &self.scratch
    }

    /// The path as written; empty means the whole scratch.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The path for one job.
    pub fn resolve(&self, with: &Substitutions) -> Result<String, ExpandError> {
        let expanded = expand(&self.path, with)?;
        let checked = check_length(&expanded).and_then(|()| match expanded.is_empty() {
            true => Ok(()),
            false if self.scratch.is_empty() => place(&expanded).map(drop),
            false => check_components(&expanded),
        });
        match checked {
            Ok(()) => Ok(expanded),
            Err(reason) => Err(ExpandError::Shape { template: self.path.clone(), expanded, reason }),
        }
    }
}

impl fmt::Display for ScratchPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.scratch, if self.scratch.is_empty() { "" } else { ":" }, self.path)
    }
}

#[cfg(test)]
#[path = "target_tests.rs"]
mod tests;
