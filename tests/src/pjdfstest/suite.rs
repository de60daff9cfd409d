//! Runs the test scripts concurrently on a node.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::tap::Results;
use super::turns;
use crate::{Node, paths};

/// Number of concurrent scripts. They spend most of their time waiting for the clock to advance.
const AT_ONCE: usize = 4;
/// Timeout for one script. The slowest take about a minute.
const SCRIPT: Duration = Duration::from_secs(900);
/// The system description that the scripts read. They skip optional behaviour depending on the filesystem type, so
/// every filesystem is declared as ext4 and gets the same checks as the local disk.
const SYSTEM: &str = "os=Linux\nGREP=grep\nfs=EXT4\n";
/// Name of the copy in the shared directory.
const NAME: &str = "pjdfstest";

/// A copy of the test scripts that all nodes see.
pub struct Suite {
    scripts: Vec<String>,
}

impl Suite {
    /// Copies the scripts of a checkout to a lab's shared directory, and selects those whose names contain `only`.
    pub fn copy(checkout: &Path, shared: &Path, only: &str) -> Result<Self> {
        let program = checkout.join(turns::PROGRAM);
        let remedy = "run `autoreconf -ifs && ./configure && make pjdfstest` there";
        ensure!(program.is_file(), "{} is not built: {remedy}", program.display());
        let copy = shared.join(NAME);
        fs::create_dir(&copy).with_context(|| format!("make {}", copy.display()))?;
        let mut scripts = Vec::new();
        copy_below(&checkout.join("tests"), &copy.join("tests"), "", &mut scripts)?;
        scripts.retain(|script| script.contains(only));
        scripts.sort();
        ensure!(!scripts.is_empty(), "no test of {} has {only:?} in its name", checkout.display());
        fs::write(copy.join("tests/conf"), SYSTEM)?;
        fs::copy(&program, copy.join(turns::REAL)).with_context(|| format!("copy {}", program.display()))?;
        symlink(Path::new(paths::BIN).join(turns::OURS), copy.join(turns::PROGRAM))?;
        Ok(Suite { scripts })
    }

    /// Runs the selected scripts on a node. `mounts` are mount points of one filesystem, and `first` is the index of
    /// the mount that gets the first call.
    pub fn play(&self, node: &Node, mounts: &[&str], first: usize) -> Result<Results> {
        let (next, results) = (AtomicUsize::new(0), Mutex::new(Results::default()));
        let work = || -> Result<()> {
            while let Some(script) = self.scripts.get(next.fetch_add(1, Ordering::Relaxed)) {
                let said = play(node, (mounts, first), script).with_context(|| script.clone())?;
                results.lock().expect("no worker panics").add(script, &said);
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panics"))
        })?;
        Ok(results.into_inner().expect("no worker panics"))
    }
}

/// Copies a directory recursively, and adds the paths of its test scripts, relative to the top directory, to `scripts`.
fn copy_below(from: &Path, to: &Path, below: &str, scripts: &mut Vec<String>) -> Result<()> {
    fs::create_dir(to).with_context(|| format!("make {}", to.display()))?;
    for entry in fs::read_dir(from).with_context(|| format!("list {}", from.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = format!("{below}{name}");
        if entry.file_type()?.is_dir() {
            copy_below(&entry.path(), &to.join(&name), &format!("{path}/"), scripts)?;
            continue;
        }
        fs::copy(entry.path(), to.join(&name)).with_context(|| format!("copy {}", entry.path().display()))?;
        if Path::new(&name).extension() == Some(OsStr::new("t")) {
            scripts.push(path);
        }
    }
    Ok(())
}

/// Runs a script in a new directory and returns its output.
fn play(node: &Node, (mounts, first): (&[&str], usize), script: &str) -> Result<String> {
    let name = format!("pjdfstest-{}", script.replace('/', "-"));
    let folder = PathBuf::from(mounts[0]).join(&name);
    let outside = node.root()?.join(folder.strip_prefix("/")?);
    fs::create_dir(&outside)?;
    // The scripts also run as other users.
    fs::set_permissions(&outside, Permissions::from_mode(0o755))?;
    let suite = Path::new(paths::SHARED).join(NAME);
    let command = node.command("/bin/sh").arg(suite.join("tests").join(script)).current_dir(&folder);
    let turn = Path::new("/tmp").join(&name);
    fs::write(node.root()?.join("tmp").join(&name), first.to_string())?;
    let command = command.env(turns::MOUNTS, mounts.join(":")).env(turns::TURN, turn).deadline(SCRIPT);
    let said = command.output()?.stdout;
    fs::remove_dir_all(&outside).with_context(|| format!("remove what {script} has left"))?;
    Ok(said)
}
