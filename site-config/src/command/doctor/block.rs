//! Checks of the images that this host serves over NBD, each of which has a file for `forebay-block@.service`.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::Report;
use crate::SiteConfig;
use crate::command::program;

const DIRECTORY: &str = "/etc/forebay";
/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The names of the unit's instances, in order.
pub fn instances() -> Vec<String> {
    let files = std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let name = |file: std::fs::DirEntry| {
        Some(file.file_name().to_str()?.strip_prefix("block-")?.strip_suffix(".env")?.to_owned())
    };
    let mut names: Vec<String> = files.filter_map(name).collect();
    names.sort();
    names
}

pub fn check(config: &SiteConfig, instances: &[String], report: &mut Report) {
    if let Some(error) = instances.first().and_then(|_| program::run(Command::new("nbdkit").arg("--version")).err()) {
        return report.fail("block", error, "install the package nbdkit");
    }
    for name in instances {
        match check_instance(config, name) {
            Ok(text) => report.pass("block", text),
            Err((text, remedy)) => report.fail("block", text, remedy),
        }
    }
}

/// Returns what works, or else the problem and its remedy.
fn check_instance(config: &SiteConfig, name: &str) -> Result<String, (String, String)> {
    let file = format!("{DIRECTORY}/block-{name}.env");
    let text = std::fs::read_to_string(&file).map_err(|error| (format!("{file}: {error}"), "run as root".into()))?;
    let value = |key: &str| {
        let values = text.lines().filter_map(|line| line.split_once('=')).filter(|(name, _)| name.trim() == key);
        let last = values.map(|(_, value)| value.trim().trim_matches(['"', '\''])).next_back();
        let hint = if text.starts_with('\u{feff}') { "save it without a byte order mark, and " } else { "" };
        last.ok_or_else(|| (format!("{file} does not set {key}"), format!("{hint}set IMAGE, LISTEN and TLS_PSK")))
    };
    let (image, listen, keys) = (Path::new(value("IMAGE")?), value("LISTEN")?, Path::new(value("TLS_PSK")?));
    let address: SocketAddr =
        listen.parse().map_err(|_| (format!("{file} has LISTEN={listen}"), "write it as in 0.0.0.0:10809".into()))?;
    // In another process, because the mount may hang.
    if !image.starts_with(&config.node.mount) || program::run(Command::new("test").arg("-f").arg(image)).is_err() {
        let text = format!("{} is not an image below {}", image.display(), config.node.mount.display());
        return Err((text, "mount the filesystem, and create it with 'forebay block create'".into()));
    }
    if !keys.metadata().is_ok_and(|found| found.permissions().mode() & 0o077 == 0) {
        let text = format!("{} is missing, or other users can access it", keys.display());
        return Err((text, "create it with psktool, with mode 600".into()));
    }
    if !is_listening(address.port()) {
        return Err((
            format!("nothing listens on {address}"),
            format!("systemctl start forebay-block@{name}, and see its log"),
        ));
    }
    let devices = program::run(Command::new("losetup").args(["--list", "--noheadings", "--associated"]).arg(image));
    if devices.is_ok_and(|listed| listed.trim().is_empty()) {
        let text = format!("the server at {address} does not have {}, or has lost its mount", image.display());
        return Err((text, format!("give each image its own port, and systemctl restart forebay-block@{name}")));
    }
    Ok(format!("{} is served at {address}", image.display()))
}

/// A connection would take the place of the server's one client, so this reads the kernel's list.
fn is_listening(port: u16) -> bool {
    let (lists, end) =
        (["tcp", "tcp6"].map(|name| std::fs::read_to_string(format!("/proc/net/{name}"))), format!(":{port:04X}"));
    lists.iter().flatten().flat_map(|list| list.lines()).any(|line| {
        matches!(line.split_whitespace().collect::<Vec<_>>()[..], [_, local, _, LISTENING, ..] if local.ends_with(&end))
    })
}
