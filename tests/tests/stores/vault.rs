//! A master key in the transit engine of a real Vault.

use std::path::PathBuf;
use std::process::Command;

use forebay_tests::cluster::MASTER_KEY;
use nix::sys::signal::Signal;

use super::encryption::{install_master_key, run, start_encrypted};
use super::*;

const PACKAGE: &str = "vault=2.0.1";

/// Installs Vault beside the build's programs, and returns its path on a node.
fn install() -> PathBuf {
    let prefix = paths::build_dir().join("vault");
    if !prefix.join("bin/vault").exists() {
        let mut create = Command::new("micromamba");
        create.args(["create", "-q", "-y", "-c", "conda-forge", PACKAGE, "-p"]).arg(prefix);
        assert!(create.status().expect("micromamba is installed").success());
    }
    paths::inside("vault/bin/vault").unwrap()
}

#[test]
fn long_vault_wraps_the_keys_and_its_outage_stops_no_mount() {
    let (program, mut at) = (install(), start_encrypted(3));
    let (address, shared) = (at.client(0).address(), paths::SHARED);
    let vault = format!(
        "export HOME=/tmp VAULT_ADDR=https://{address}:8200 VAULT_CACERT={shared}/vault-ca.pem VAULT_TOKEN={SECRET}
        vault() {{ {} \"$@\"; }}\n",
        program.display()
    );
    let server = Daemon::start(at.client(0), "vault", move |node| {
        let flags =
            ["server", "-dev-tls", "-dev-no-store-token", "-dev-tls-cert-dir", shared, "-dev-root-token-id", SECRET];
        let own = [format!("-dev-listen-address={address}:8200"), format!("-dev-tls-san={address}")];
        Ok(node.command(&program).args(flags).args(own).env("HOME", "/tmp"))
    })
    .unwrap();
    server.wait_log("Root Token", SOON).unwrap();
    let policy = r#"path "transit/+/forebay" { capabilities = ["update"] }"#;
    let prepare = format!(
        "{vault} vault secrets enable transit; vault write -f transit/keys/forebay; echo '{policy}' | vault policy write hosts -
        vault token create -policy hosts -field token >$T/token; echo wrong >$T/wrong; fill $M demo"
    );
    run(&at, &prepare);
    let service =
        |token: &str| format!("transit https://{address}:8200/v1/transit/keys/forebay\ntoken-file {shared}/{token}\n");
    let trusting = |token| format!("{}ca-file {shared}/vault-ca.pem\n", service(token));
    let old = shell(at.client(0), &format!("cat {MASTER_KEY}"));
    for (lines, cause) in [(service("token"), "certificate"), (trusting("wrong"), "403")] {
        install_master_key(&at, &(lines + &old));
        run(&at, &format!("refused {cause} fb fs rewrap"));
    }
    install_master_key(&at, &(trusting("token") + &old));
    run(&at, "fb fs rewrap");
    install_master_key(&at, &trusting("token"));
    let rotate = "vault write -f transit/keys/forebay/rotate; fb fs rewrap
        vault write transit/keys/forebay/config min_decryption_version=2";
    run(&at, &format!("{vault}{rotate}"));
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(
        &at,
        "remount; check $M demo; fb fs create second --encrypt; mount_fs second /mnt/second; fill /mnt/second demo",
    );

    server.signal(Signal::SIGSTOP).unwrap();
    run(&at, "fill $M other; remount; check $M other");
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(
        &at,
        "within 90 has_alert; fill $M third; check $M third; refused 'cannot be reached' mount_fs demo /mnt/again",
    );
    server.signal(Signal::SIGCONT).unwrap();
    run(&at, "within 90 has_no_alert; remount; check $M third; check /mnt/second demo");
    assert!(!host_logs(&at).contains(shell(at.client(0), &format!("cat {shared}/token")).trim()));
}
