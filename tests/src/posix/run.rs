//! Runs the conformance cases.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use nix::time::{ClockId, clock_gettime};

use super::cases::{self, Case};
use super::crew::Crew;
use super::script::{self, Step};

/// Timeout for a tick of the kernel's coarse clock. A tick takes at most 10 ms, but shows up later on a busy machine.
const TICK_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a change that reaches other mounts asynchronously.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The first kernel version on which the mount can invalidate a moved directory's old location; see
/// [`cases::NOT_ON_TWO`].
const FORGETS_PLACES: (u32, u32) = (6, 18);

/// A failed step of a case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub case: &'static str,
    /// The step's source line.
    pub step: String,
    /// The actual result.
    pub seen: String,
}

/// Verbs that open a file or take an open file. They always run on the first mount, which holds all open files.
const OF_OPEN_FILES: [&str; 18] = [
    "open",
    "tmpfile",
    "close",
    "write",
    "pwrite",
    "read",
    "pread",
    "ftruncate",
    "fchmod",
    "fchown",
    "fstat",
    "seek",
    "fallocate",
    "copy",
    "linkfd",
    "fsync",
    "futimes",
    "fsetxattr",
];

/// Runs every case whose name contains `filter`, each in a new directory. Returns the number of cases and the failures.
pub fn run(roots: &[PathBuf], all: &[Case], filter: &str) -> Result<(usize, Vec<Failure>)> {
    let mut crew = Crew::start(roots)?;
    let base = PathBuf::from(format!("posix-{}", std::process::id()));
    std::fs::create_dir(roots[0].join(&base))?;
    open_to_all(&roots[0].join(&base))?;
    let mut failures = Vec::new();
    let keeps_places = roots.len() > 1 && kernel()? < FORGETS_PLACES;
    let left_out = |case: &&Case| keeps_places && cases::NOT_ON_TWO.contains(&case.name);
    let chosen: Vec<&Case> = all.iter().filter(|case| case.name.contains(filter) && !left_out(case)).collect();
    for (number, case) in chosen.iter().enumerate() {
        let below = base.join(number.to_string());
        std::fs::create_dir(roots[0].join(&below))?;
        open_to_all(&roots[0].join(&below))?;
        crew.gather(&below)?;
        failures.extend(play(&mut crew, case)?);
    }
    crew.gather(Path::new(""))?;
    std::fs::remove_dir_all(roots[0].join(&base))?;
    Ok((chosen.len(), failures))
}

/// Version of the running kernel.
fn kernel() -> Result<(u32, u32)> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => Ok((major, minor)),
        _ => bail!("cannot parse kernel release {release:?}"),
    }
}

fn open_to_all(folder: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o777))
}

/// Runs one case up to its first failure.
fn play(crew: &mut Crew, case: &Case) -> Result<Option<Failure>> {
    let mut marks: BTreeMap<String, String> = BTreeMap::new();
    for (turn, step) in script::parse(case.script).into_iter().enumerate() {
        let verb = step.words[0].as_str();
        let mount = if OF_OPEN_FILES.contains(&verb) { 0 } else { turn % crew.mounts() };
        let seen = match verb {
            "mark" => {
                let path = &step.words[1];
                let seen = crew.tell(mount, &step.who, &["lstat".to_owned(), path.clone()])?;
                marks.insert(path.clone(), seen.clone());
                tick()?;
                seen
            }
            "changed" | "same" | "told" => {
                let Some(mark) = marks.get(&step.words[1]) else { bail!("{}: {} has no mark", case.name, step.line) };
                let start = Instant::now();
                let mut seen = compare(crew, mount, &step, mark)?;
                // This change reaches other mounts asynchronously, so poll for it.
                while verb == "told"
                    && crew.mounts() > 1
                    && !seen.starts_with("ok")
                    && start.elapsed() < PROPAGATION_TIMEOUT
                {
                    std::thread::sleep(Duration::from_millis(20));
                    seen = compare(crew, mount, &step, mark)?;
                }
                seen
            }
            "umask" => {
                let said: Result<Vec<_>> =
                    (0..crew.mounts()).map(|mount| crew.tell(mount, &step.who, &step.words)).collect();
                said?.pop().unwrap_or_default()
            }
            _ => crew.tell(mount, &step.who, &step.words)?,
        };
        if !fits(&seen, &step.wanted) {
            return Ok(Some(Failure { case: case.name, step: step.line, seen }));
        }
    }
    Ok(None)
}

/// Whether a reply matches the expected result.
fn fits(seen: &str, wanted: &[String]) -> bool {
    let (how, words) = seen.split_once(' ').unwrap_or((seen, ""));
    let words: Vec<&str> = words.split(' ').collect();
    match wanted {
        [error] if how == "error" => words == [error.as_str()],
        _ => how == "ok" && wanted.iter().all(|want| words.contains(&want.as_str())),
    }
}

fn compare(crew: &mut Crew, mount: usize, step: &Step, mark: &str) -> Result<String> {
    let now = crew.tell(mount, &step.who, &["lstat".to_owned(), step.words[1].clone()])?;
    let field = |text: &str, name: &str| {
        let found = text.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        found.map(str::to_owned)
    };
    for name in &step.words[2..] {
        let (old, new) = (field(mark, name), field(&now, name));
        let changed = match name.as_str() {
            "atime" | "mtime" | "ctime" => time(new.as_deref()) > time(old.as_deref()),
            _ => new != old,
        };
        if changed == (step.words[0] == "same") {
            return Ok(format!("error {name} was {} and is {}", old.unwrap_or_default(), new.unwrap_or_default()));
        }
    }
    Ok("ok ".to_owned())
}

/// Parses a timestamp of a reply into a comparable value.
fn time(text: Option<&str>) -> Option<(i64, u32)> {
    let (secs, nanos) = text?.split_once('.')?;
    Some((secs.parse().ok()?, nanos.parse().ok()?))
}

/// Waits for the next tick of the coarse clock, which local filesystems use for timestamps.
fn tick() -> Result<()> {
    let from = clock_gettime(ClockId::CLOCK_REALTIME_COARSE)?;
    let start = Instant::now();
    while clock_gettime(ClockId::CLOCK_REALTIME_COARSE)? == from {
        ensure!(
            start.elapsed() < TICK_TIMEOUT,
            "the kernel's coarse clock has been stuck at {from} for {:?}",
            start.elapsed()
        );
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
