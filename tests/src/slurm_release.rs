//! Slurm releases other than the installed one.
//!
//! `tests/slurm-release VERSION` creates the directory `slurm-VERSION` among the build outputs. It holds the SPANK
//! plugin for that release and `usr`, a link to its unpacked programs and libraries. A lab's nodes overlay that tree on
//! their own `/usr`, so every Slurm command has its usual path and needs no environment variables.

use std::path::{Path, PathBuf};

use crate::error::{Context, LabError};
use crate::paths;

/// Environment variable that names the release for labs that do not choose one, as in `24.11`.
pub const VARIABLE: &str = "FOREBAY_LAB_SLURM";
/// In a lab's state folder: a link to the release's `usr`. It is absent with the installed release.
pub(crate) const LINK: &str = "slurm-release";
const PLUGIN: &str = "libspank_forebay.so";
const INSTALLED_HEADER: &str = "/usr/include/slurm/slurm_version.h";

/// The Slurm that a lab runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlurmRelease {
    /// Its folder among the build outputs; `None` for the installed release.
    folder: Option<String>,
}

impl SlurmRelease {
    /// The release that is installed on this machine.
    pub fn installed() -> Self {
        Self::default()
    }

    /// The release `version`, as in `24.11`. It must be installed, or prepared by `tests/slurm-release`.
    pub fn find(version: &str) -> Result<Self, LabError> {
        if installed_version().as_deref() == Some(version) {
            return Ok(Self::installed());
        }
        let folder = format!("slurm-{version}");
        if ["usr", PLUGIN].iter().all(|name| paths::build_dir().join(&folder).join(name).exists()) {
            return Ok(Self { folder: Some(folder) });
        }
        Err(LabError::Slurm(format!("release {version} is not prepared: run tests/slurm-release {version}")))
    }

    /// The release that [`VARIABLE`] names, or the installed one.
    pub fn from_env() -> Result<Self, LabError> {
        match std::env::var(VARIABLE) {
            Ok(version) if !version.is_empty() => Self::find(&version),
            _ => Ok(Self::installed()),
        }
    }

    /// Whether this is the machine's own release.
    pub fn is_installed(&self) -> bool {
        self.folder.is_none()
    }

    /// The SPANK plugin for this release, as seen inside a node.
    pub fn plugin(&self) -> PathBuf {
        Path::new(paths::BIN).join(self.folder.as_deref().unwrap_or_default()).join(PLUGIN)
    }

    /// Makes the nodes of the lab with this state directory use this release.
    pub(crate) fn link_into(&self, state: &Path) -> Result<(), LabError> {
        let Some(folder) = &self.folder else { return Ok(()) };
        let usr = paths::build_dir().join(folder).join("usr");
        usr.canonicalize()
            .and_then(|tree| std::os::unix::fs::symlink(tree, state.join(LINK)))
            .context(|| format!("link {}", usr.display()))
    }
}

/// The installed release, as in `22.05`, from the header that the main build's plugin is made for.
fn installed_version() -> Option<String> {
    let header = std::fs::read_to_string(INSTALLED_HEADER).ok()?;
    let value = header.lines().find_map(|line| line.strip_prefix("#define SLURM_VERSION_NUMBER"))?;
    let number = u32::from_str_radix(value.trim().strip_prefix("0x")?, 16).ok()?;
    Some(format!("{}.{:02}", number >> 16, (number >> 8) & 0xff))
}
