//! Each call that a mount implements, and everyday programs, on files that an earlier mount made.
//!
//! A line gets a new mount of another client. A call is made once for each file of one directory, or until its time is
//! up, and a line's rate counts those rounds. The lines run in order, and later ones use what earlier ones leave.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use rustix::fs::{Access, CWD, FallocateFlags, FileType, Mode, OFlags, RenameFlags, SeekFrom, XattrFlags};

use super::cost::{self, WorkUnit};
use super::place::{Place, on_other_mount};
use super::python::time_script;
use super::report::Measured;
use crate::error::{Context, LabError};

const LINE_TIME: Duration = Duration::from_secs(3);
const DATA: [u8; 4096] = [7; 4096];
const KEY: &str = "user.key";

/// A call on a file, or on the one file that stays open.
type Call = fn(&Path, &File, u64) -> io::Result<()>;

const CALLS: &[(&str, Call)] = &[
    ("stat", |path, _, _| fs::metadata(path).map(drop)),
    ("stat_missing", |path, _, _| fs::exists(path.with_extension("missing")).map(drop)),
    ("access", |path, _, _| Ok(rustix::fs::access(path, Access::READ_OK)?)),
    ("list_directory", |path, _, _| fs::read_dir(path.with_extension("dir"))?.try_for_each(|entry| entry.map(drop))),
    ("statfs", |_, open, _| Ok(rustix::fs::fstatfs(open).map(drop)?)),
    ("read", |path, _, _| fs::read(path).map(drop)),
    ("readlink", |path, _, _| fs::read_link(path.with_extension("link")).map(drop)),
    ("seek_hole", |path, _, _| Ok(rustix::fs::seek(File::open(path)?, SeekFrom::Hole(0)).map(drop)?)),
    ("chmod", |path, _, _| fs::set_permissions(path, Permissions::from_mode(0o600))),
    ("chown", |path, _, _| chown(path, None, Some(1))),
    ("utime", |path, _, _| File::open(path)?.set_modified(SystemTime::UNIX_EPOCH)),
    ("chmod_directory", |path, _, _| fs::set_permissions(path.with_extension("dir"), Permissions::from_mode(0o700))),
    ("utime_directory", |path, _, _| File::open(path.with_extension("dir"))?.set_modified(SystemTime::UNIX_EPOCH)),
    ("listxattr", |path, _, _| Ok(rustix::fs::listxattr(path, &mut [0; 256]).map(drop)?)),
    ("set_get_removexattr", |path, _, _| {
        rustix::fs::setxattr(path, KEY, b"value", XattrFlags::empty())?;
        rustix::fs::getxattr(path, KEY, &mut [0; 8])?;
        Ok(rustix::fs::removexattr(path, KEY)?)
    }),
    ("link_unlink", |path, _, _| and_remove(path, |new| fs::hard_link(path, new))),
    ("symlink_unlink", |path, _, _| and_remove(path, |new| symlink("target", new))),
    ("copy_unlink", |path, _, _| and_remove(path, |new| fs::copy(path, new).map(drop))),
    ("create_unlink", |path, _, _| and_remove(path, |new| File::create_new(new).map(drop))),
    ("mknod_unlink", |path, _, _| {
        and_remove(path, |new| Ok(rustix::fs::mknodat(CWD, new, FileType::Fifo, Mode::RUSR, 0)?))
    }),
    ("tmpfile", |path, _, _| {
        Ok(rustix::fs::open(path.with_extension("dir"), OFlags::TMPFILE | OFlags::RDWR, Mode::RUSR).map(drop)?)
    }),
    ("mkdir_rmdir", |path, _, _| {
        fs::create_dir(path.with_extension("new"))?;
        fs::remove_dir(path.with_extension("new"))
    }),
    ("rename_file", |path, _, _| rename_and_back(path)),
    ("rename_directory", |path, _, _| rename_and_back(&path.with_extension("dir"))),
    ("exchange", |path, _, _| {
        let exchange = || rustix::fs::renameat_with(CWD, path, CWD, path.with_extension("link"), RenameFlags::EXCHANGE);
        Ok(exchange().and_then(|()| exchange())?)
    }),
    ("rewrite", |path, _, _| fs::write(path, DATA)),
    ("append", |path, _, _| io::Write::write_all(&mut File::options().append(true).open(path)?, &DATA[..100])),
    ("truncate", |path, _, _| File::options().write(true).open(path)?.set_len(1000)),
    ("fallocate", |_, open, n| Ok(rustix::fs::fallocate(open, FallocateFlags::empty(), n * 4096, 4096)?)),
    ("write_read_back", |_, open, n| {
        open.write_all_at(&DATA, n * 4096)?;
        open.read_exact_at(&mut [0; 4096], n * 4096)
    }),
    ("copy_file_range", |path, open, n| {
        Ok(rustix::fs::copy_file_range(File::open(path)?, None, open, Some(&mut (n * 4096)), 1000).map(drop)?)
    }),
    ("punch_hole", |_, open, n| {
        Ok(rustix::fs::fallocate(open, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, n * 4096, 4096)?)
    }),
    ("write_fsync", |_, open, n| open.write_all_at(&DATA, n * 4096).and_then(|()| open.sync_all())),
    ("fsync_directory", |path, _, _| File::open(path.with_extension("dir"))?.sync_all()),
    ("syncfs", |_, open, _| Ok(rustix::fs::syncfs(open)?)),
    ("flock_unlock", |_, open, _| open.lock().and_then(|()| open.unlock())),
    ("lock_unlock_record", |_, open, n| {
        for kind in [libc::F_WRLCK, libc::F_UNLCK] {
            fcntl(open, FcntlArg::F_SETLKW(&record(kind, n)))?;
        }
        Ok(())
    }),
    ("test_lock", |_, open, n| Ok(fcntl(open, FcntlArg::F_GETLK(&mut record(libc::F_WRLCK, n))).map(drop)?)),
];

/// Names the folder that has `bin/uv`, and the `wheels` of pandas and SciPy.
const UV: &str = "FOREBAY_BENCH_UV";
const MAKE_TREE: &str = "mkdir tree into; for d in $(seq 20); do mkdir tree/$d
    for f in $(seq 50); do echo $d $f >tree/$d/$d-$f; done; done
    cp -a tree copy; git -C tree init -q; git -C tree add .";
const PROGRAMS: &[(&str, &str)] = &[
    ("git_status", "git -C tree status --short >/dev/null"),
    ("rsync_unchanged", "rsync -a --exclude .git tree/ copy/"),
    ("chmod_tree", "chmod -R go-r tree"),
    ("link_tree", "cp -al copy linked"),
    ("remove_linked_tree", "rm -rf linked"),
    ("move_files", "mv copy/*/* into"),
    (
        "mapped_stores",
        "/usr/bin/python3 -c 'import mmap, os
for name in os.listdir(\"into\"):
    with open(\"into/\" + name, \"r+b\") as file, mmap.mmap(file.fileno(), 0) as mapped: mapped[0] = 48'",
    ),
    (
        "sqlite_wal",
        "{ echo 'pragma journal_mode=wal; pragma synchronous=normal; create table t(n);'
           seq -f 'insert into t values(%g);' 2000; } | sqlite3 database",
    ),
];

fn record(kind: i32, start: u64) -> libc::flock {
    libc::flock { l_type: kind as i16, l_whence: 0, l_start: start as i64, l_len: 1, l_pid: 0 }
}

/// The script that makes an environment from hard links into a cache beside it.
fn uv_install(tools: &str, name: &str) -> String {
    let uv = format!("{tools}/bin/uv -q --offline --no-config --cache-dir uv-cache");
    format!(
        "{uv} venv -p /usr/bin/python3 {name}
         {uv} pip install -p {name} --link-mode hardlink --no-index --find-links {tools}/wheels pandas scipy"
    )
}

fn and_remove(path: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = path.with_extension("new");
    make(&new).and_then(|()| fs::remove_file(new))
}

fn rename_and_back(path: &Path) -> io::Result<()> {
    let new = path.with_extension("new");
    fs::rename(path, &new).and_then(|()| fs::rename(&new, path))
}

fn fill(root: &Path, files: u64) -> io::Result<()> {
    fs::create_dir(root)?;
    fs::write(root.join("open"), DATA)?;
    (0..files).map(|n| root.join(n.to_string())).try_for_each(|path| {
        fs::write(&path, DATA)?;
        symlink("target", path.with_extension("link"))?;
        fs::create_dir(path.with_extension("dir"))
    })
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENOSYS | libc::EINVAL))
}

/// Returns the time and the number of rounds.
fn repeat(root: &Path, call: Call, files: u64) -> io::Result<(Duration, f64)> {
    let open = File::options().read(true).write(true).open(root.join("open"))?;
    let (start, mut done) = (Instant::now(), 0);
    while done < files && start.elapsed() < LINE_TIME {
        call(&root.join(done.to_string()), &open, done)?;
        done += 1;
    }
    Ok((start.elapsed(), done as f64))
}

/// Measures each line, with `files` files, as many symbolic links and as many directories.
pub fn measure(place: &dyn Place, files: u32) -> Result<Vec<Measured>, LabError> {
    let tools = std::env::var(UV).map_err(|_| LabError::Bench(format!("{UV} is not set: run tests/bench")))?;
    let root = place.outside(0)?.join("existing");
    fill(&root, files.into()).context(|| format!("fill {}", root.display()))?;
    place.shell(&format!("set -e; cd {}/existing; {MAKE_TREE}; {}", place.folder(), uv_install(&tools, "first")))?;
    place.forget()?;
    let mut found = Vec::new();
    for &(name, call) in CALLS {
        let metric = format!("existing_{name}");
        let (rate, costs) = on_other_mount(place, |other| {
            let root = other.outside(0)?.join("existing");
            cost::with(other, &metric, WorkUnit::Operation, || {
                let (took, done) = match repeat(&root, call, files.into()) {
                    // Another filesystem may lack this call.
                    Err(error) if is_unsupported(&error) && other.label() != super::ours::Ours::LABEL => {
                        return Ok((None, 1.0));
                    }
                    ended => ended.context(|| format!("run {metric}"))?,
                };
                Ok((Some(done / took.as_secs_f64()), done))
            })
        })?;
        if let Some(rate) = rate {
            found.push(Measured::rate(metric, super::files::OPS, rate));
            found.extend(costs);
        }
    }
    let install = uv_install(&tools, "second");
    for (name, script) in PROGRAMS.iter().copied().chain([("uv_install", &install[..]), ("uv_remove", "rm -rf second")])
    {
        found.extend(time_script(place, &format!("existing_{name}"), &format!("cd existing; {script}"))?);
    }
    place.shell(&format!("rm -rf {}/existing", place.folder()))?;
    Ok(found)
}
