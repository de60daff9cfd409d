//! The binds that let `forebay job` reach the stager from inside a container.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::SiteConfig;

/// Apptainer puts this directory on the library path of every container.
const LIBRARIES: &str = "/.singularity.d/libs";

/// Lines for `apptainer.conf`. They name only what this machine has, because a missing source stops every container.
pub fn apptainer(config: &SiteConfig, site_file: &Path) -> String {
    let munge = &config.remote.munge;
    let program = std::env::current_exe().unwrap_or_default().with_file_name("forebay");
    let site_file = std::path::absolute(site_file).unwrap_or_default();
    let paths = [
        program,
        site_file,
        config.slurm.conf.clone(),
        munge.clone(),
        munge.with_file_name("unmunge"),
        PathBuf::from("/run/munge"),
    ];
    let mut lines = String::from("# For `forebay job` in a container.\n");
    lines.extend(paths.iter().filter(|path| path.exists()).map(|path| format!("bind path = {}\n", path.display())));
    let linked = Command::new("ldd").arg(munge).output().map(|output| output.stdout).unwrap_or_default();
    for line in String::from_utf8_lossy(&linked).lines() {
        if let [name, "=>", path, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            && name.starts_with("libmunge.")
        {
            lines += &format!("bind path = {path}:{LIBRARIES}/{name}\n");
        }
    }
    lines
}
