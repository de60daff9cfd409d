//! The places in the filesystem that both the stager and administrators' commands use.

use serde::{Deserialize, Serialize};

/// Directory in which `forebay fs import --sealed` leaves a symlink `<inode>` with the text `<tier id>:<prefix>`.
pub const IMPORTS: &str = "/.forebay/imports";
/// Directory with a symlink `<dataset id>/<input's name>` for each input: its path for all jobs that read that version.
pub const VERSIONS: &str = "/.forebay/inputs";
/// Directory of the jobs' views, mode 0755 and owned by root. Each `<JOBS>/<job id>` is 0700 and owned by its user.
pub const JOBS: &str = "/job";
/// The control directory of a view. Only root can write it; the job's user can read it.
pub const CONTROL: &str = ".forebay";

/// Files of `/job/<id>/.forebay/` that the stager writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum ControlFile {
    /// `attach.json`: the data a node needs to attach the job.
    Attach,
    /// `status.json`: the output of `forebay job status`.
    Status,
    /// `report.json`: the job's final report.
    Report,
}

impl ControlFile {
    /// Returns the file name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Attach => "attach.json",
            Self::Status => "status.json",
            Self::Report => "report.json",
        }
    }
}
