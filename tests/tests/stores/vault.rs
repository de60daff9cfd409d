//! A master key in the transit engine of a real Vault.

use forebay_tests::cluster::MASTER_KEY;
use forebay_tests::vault::Vault;
use nix::sys::signal::Signal;

use super::encryption::{install_master_key, run, start_encrypted};
use super::*;

#[test]
fn long_vault_wraps_the_keys_and_its_outage_stops_no_mount() {
    let (mut at, shared) = (start_encrypted(3), paths::SHARED);
    let service = Vault::start(at.client(0));
    let (vault, server, trusting) = (&service.functions, &service.server, |token| service.master_key(token, true));
    run(&at, &format!("{vault}set_up_vault; echo wrong >$T/wrong; fill $M demo"));
    let old = shell(at.client(0), &format!("cat {MASTER_KEY}"));
    for (lines, cause) in [(service.master_key("token", false), "certificate"), (trusting("wrong"), "403")] {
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
