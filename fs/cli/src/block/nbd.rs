//! `forebay block serve`: runs `nbdkit` on an image whose loop device holds the lock.
//!
//! A loop device turns every error into `EIO`, so `nbdkit` writes to the image itself. It is a child of the lock's holder,
//! so the mount refuses those writes once the lock is lost. A bind mount over the device's name, in a namespace of its own,
//! keeps it from opening another file after a rename or a new mount.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use socket2::{Domain, Socket, TcpKeepalive, Type};

use super::{attach, metrics};

/// What names the settings of GnuTLS, and where Debian and RHEL have them.
const GNUTLS_VARIABLE: &str = "GNUTLS_SYSTEM_PRIORITY_FILE";
const GNUTLS_FILES: [&str; 2] = ["/etc/gnutls/config", "/etc/crypto-policies/back-ends/gnutls.config"];
/// How long a client's machine may be silent before its connection ends, and the interval between probes.
const SILENCE: Duration = Duration::from_secs(120);
const PROBE_EVERY: Duration = Duration::from_secs(10);
/// Hands `nbdkit` the socket on standard input, and kills it when the pipe on standard output ends with this program.
/// After a gentler signal, `nbdkit` would keep the image for as long as a client is connected.
const LAUNCHER: &str = r#"mount --bind -- "$1" "$2" >&2 || exit; shift 2
{ read -r _ <&1; kill -KILL 0; } &
export LISTEN_PID=$$ LISTEN_FDS=1; exec nbdkit "$@" 3<&0 </dev/null >&2"#;
/// The shell's exit code for a missing program.
const NOT_FOUND: i32 = 127;

/// Connections inherit these options. Without them, a client that has lost power would lock out all others.
fn listen_on(address: SocketAddr) -> std::io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY))?;
    socket.set_tcp_user_timeout(Some(SILENCE))?;
    socket.bind(&address.into())?;
    socket.listen(nix::libc::SOMAXCONN)?;
    Ok(socket.into())
}

/// With a pre-shared key, GnuTLS prefers ChaCha20, which takes several times the CPU time of AES. Returns the machine's
/// settings with that cipher turned off, or `None` if they list the allowed ciphers.
fn cipher_settings() -> anyhow::Result<Option<File>> {
    let mut paths = std::env::var_os(GNUTLS_VARIABLE).into_iter().chain(GNUTLS_FILES.map(Into::into));
    let own = paths.find_map(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
    if own.contains("allowlist") {
        return Ok(None);
    }
    let mut file = File::from(memfd_create("gnutls", MFdFlags::empty())?);
    writeln!(file, "{own}\n[overrides]\ntls-disabled-cipher = CHACHA20-POLY1305")?;
    Ok(Some(file))
}

/// `nbdkit` would start with any file, and then refuse every client.
fn check_keys(keys: &Path) -> anyhow::Result<()> {
    ensure!(keys.metadata()?.mode() & 0o077 == 0, "other users can access the keys: chmod 600 {}", keys.display());
    let text = String::from_utf8(forebay_program::input::read_limited(keys, 1)?)?;
    ensure!(!text.contains(['\r', '\u{feff}']), "it has CRLF line ends or a byte order mark: convert it with dos2unix");
    let is_hex =
        |key: &str| !key.is_empty() && key.len().is_multiple_of(2) && key.chars().all(|c| c.is_ascii_hexdigit());
    let has_key = text.lines().any(|line| line.split_once(':').is_some_and(|(_, key)| is_hex(key)));
    ensure!(has_key, "it has no line USER:HEX: make one with psktool");
    Ok(())
}

/// Runs `nbdkit`. The device, and so the lock, goes when that ends. It is a child, because Debian 12's build ends with its
/// parent in any case, which would be the caller's shell.
pub(super) fn serve(
    path: &Path,
    (listen, metrics): (SocketAddr, Option<SocketAddr>),
    keys: &Path,
    read_only: bool,
) -> anyhow::Result<()> {
    check_keys(keys).with_context(|| format!("--tls-psk {}", keys.display()))?;
    // Opened first, so that no file that `nbdkit` inherits has the number of its socket.
    let (lifeline, _alive) = std::io::pipe()?;
    let (device, read_only) = attach(path, read_only)?;
    let server = metrics.map(|address| metrics::start(path, address)).transpose()?.unwrap_or_default();
    let (held, served) = (File::open(device.path())?, device.path().to_owned());
    fcntl(&held, FcntlArg::F_SETFD(FdFlag::empty()))?;
    drop(device);
    let socket = listen_on(listen).with_context(|| format!("cannot listen on {listen}"))?;
    let mut nbdkit = Command::new("unshare");
    nbdkit.args(["--mount", "--propagation=slave", "/bin/sh", "-c", LAUNCHER, "forebay"]).arg(path).arg(&served);
    nbdkit.stdin(socket).stdout(lifeline).process_group(0);
    let ciphers = cipher_settings().context("cannot choose the ciphers")?;
    nbdkit.envs(ciphers.as_ref().map(|file| (GNUTLS_VARIABLE, format!("/proc/self/fd/{}", file.as_raw_fd()))));
    nbdkit.args(["--foreground", "--exit-with-parent", "--tls=require", "--tls-psk"]).arg(std::path::absolute(keys)?);
    match read_only {
        true => nbdkit.args(["--readonly", "file"]).arg(served),
        false => nbdkit
            .args(["--filter=limit", "--filter=multi-conn", "file"])
            .arg(served)
            .args(["limit=1", "multi-conn-mode=disable"]),
    };
    let mut child = nbdkit.spawn().context("cannot run unshare")?;
    server.store(child.id(), std::sync::atomic::Ordering::Relaxed);
    let status = child.wait()?;
    ensure!(status.code() != Some(NOT_FOUND), "cannot run nbdkit; install the package nbdkit");
    ensure!(status.success(), "nbdkit has ended with {status}");
    Ok(())
}
