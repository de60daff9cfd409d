//! Installs the baselines' missing Debian packages without starting or enabling their services.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::error::{Context, LabError};

/// Installs the packages named by its arguments.
///
/// Package scripts consult `policy-rc.d` before they start a service. This script provides a temporary one that
/// refuses: by a bind mount in its private mount namespace, or, if the machine has none, as a file that it removes on
/// exit. It then disables any units that the packages enabled for the next boot.
const INSTALL: &str = r#"
set -eu
export DEBIAN_FRONTEND=noninteractive
policy=/usr/sbin/policy-rc.d
scratch=$(mktemp -d)
made=
trap 'rm -rf "$scratch" $made' EXIT
printf '#!/bin/sh\nexit 101\n' >"$scratch/policy-rc.d"
chmod 755 "$scratch/policy-rc.d"
if [ -e $policy ]; then
    mount --bind "$scratch/policy-rc.d" $policy
else
    made=$policy
    cp "$scratch/policy-rc.d" $policy
fi
names() { dpkg-query -W -f='${Package}\n' | sort -u; }
names >"$scratch/before"
apt-get -q -o DPkg::Lock::Timeout=300 update
apt-get -q -y -o DPkg::Lock::Timeout=300 install --no-install-recommends "$@"
for package in $(names | comm -13 "$scratch/before" -); do
    for file in $(dpkg -L "$package"); do
        case $file in
            */systemd/system/*@.*) ;;
            */systemd/system/*.service | */systemd/system/*.target | */systemd/system/*.socket | */systemd/system/*.timer)
                systemctl --quiet disable "${file##*/}" || true ;;
            /etc/init.d/*) update-rc.d "${file##*/}" disable || true ;;
        esac
    done
done
"#;
/// Number of trailing characters of output to show after a failure.
const TAIL: usize = 800;

/// Installs those of `packages` that are missing. Does not use the network if all are installed.
pub fn install(packages: &[&'static str]) -> Result<(), LabError> {
    let missing: Vec<&str> = packages.iter().copied().filter(|package| !is_installed(package)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    eprintln!("install {}", missing.join(" "));
    let output = Command::new("unshare")
        .args(["--mount", "/bin/bash", "-c", INSTALL, "install"])
        .args(&missing)
        .stdin(Stdio::null())
        // Keep Ctrl-C away from the package scripts, so that they finish cleanly.
        .process_group(0)
        .output()
        .context(|| format!("install {}", missing.join(" ")))?;
    let still: Vec<&str> = missing.iter().copied().filter(|package| !is_installed(package)).collect();
    if output.status.success() && still.is_empty() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    let end = said.char_indices().rev().nth(TAIL).map_or(0, |(place, _)| place);
    let packages = if still.is_empty() { missing } else { still };
    Err(LabError::Packages { packages: packages.join(" "), said: said[end..].to_owned() })
}

fn is_installed(package: &str) -> bool {
    let status = Command::new("dpkg-query").args(["-W", "-f=${db:Status-Status}", package]).output();
    status.is_ok_and(|output| output.stdout == b"installed")
}
