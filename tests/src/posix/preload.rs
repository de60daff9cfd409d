//! Runs tests with the bypass library preloaded into every program on the client nodes, and builds C programs against
//! it.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Context, LabError};
use crate::{ClusterSettings, Lab, Mounted, User, paths};

/// The library's file name.
pub const LIBRARY: &str = "libforebay_bypass.so";

thread_local! {
    static IS_PRELOADED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test whose calls of [`start`] preload the library.
pub fn with_library(test: fn()) {
    IS_PRELOADED.set(true);
    test();
    IS_PRELOADED.set(false);
}

/// [`Mounted::start`]. Within [`with_library`], every later program on a client loads the library.
pub fn start(clients: u32, settings: &ClusterSettings) -> Result<Mounted, LabError> {
    let at = Mounted::start(clients, settings)?;
    if IS_PRELOADED.get() {
        // Each node has an /etc of its own.
        let library = paths::inside(LIBRARY)?;
        let script = format!("echo {} >/etc/ld.so.preload; grep -q {LIBRARY} /proc/self/maps", library.display());
        at.clients.iter().try_for_each(|node| node.shell(&User::root(), &script).map(drop))?;
    }
    Ok(at)
}

/// Defines the module `preloaded`, with one test for each `name = test` that runs `test` [`with_library`].
#[macro_export]
macro_rules! preloaded_tests {
    ($($name:ident = $test:ident,)+) => {
        mod preloaded {
            $(
                #[test]
                fn $name() {
                    $crate::posix::preload::with_library(super::$test);
                }
            )+
        }
    };
}

/// A version of `forebay.h`.
#[derive(Clone, Copy, Debug)]
pub enum Header {
    /// The header of this build.
    Current,
    /// The header that every release has shipped, in `tests/released/include`.
    Released,
}

impl Header {
    /// Every version.
    pub const ALL: [Self; 2] = [Self::Current, Self::Released];
}

/// Compiles a C file of the workspace against the library. Returns the program's path inside the lab's nodes.
pub fn compile(lab: &Lab, source: &str) -> Result<String, LabError> {
    compile_with(lab, source, Header::Current)
}

/// [`compile`] with a chosen header.
pub fn compile_with(lab: &Lab, source: &str, header: Header) -> Result<String, LabError> {
    // The benchmark is not run by Cargo; it starts in the workspace's root.
    let root = if std::env::var_os("CARGO_MANIFEST_DIR").is_some() { paths::workspace() } else { PathBuf::from(".") };
    let stem = Path::new(source).file_stem().unwrap_or_default().to_string_lossy();
    let (name, include) = match header {
        Header::Current => (stem.into_owned(), root.join("fs/bypass/include")),
        Header::Released => (format!("{stem}-released"), root.join("tests/released/include")),
    };
    let mut cc = Command::new(paths::require("cc", "build-essential")?);
    cc.args(["-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-I"]).arg(include);
    cc.arg(root.join(source)).arg(paths::built(LIBRARY)?).arg(format!("-Wl,-rpath,{}", paths::BIN));
    let output = cc.arg("-o").arg(lab.shared().join(&name)).output().context(|| format!("compile {source}"))?;
    if !output.status.success() {
        return Err(LabError::Lab(format!("cannot compile {name}: {}", String::from_utf8_lossy(&output.stderr))));
    }
    Ok(format!("{}/{name}", paths::SHARED))
}
