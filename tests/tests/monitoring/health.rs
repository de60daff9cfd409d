//! Alerts, the monitoring plugin, rates and the support bundle, on a cluster whose parts fail one after another.

use std::time::Duration;

use forebay_tests::{ClusterSettings, Mounted, User, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(60);
const SITE: &str = "schema = 1\n[cluster]\nname = 'lab'\n[storage]\nhosts = ['127.0.0.1:7000']\nfilesystem = 'demo'\n\
                    [remote]\nenabled = false\n[admin]\nwebhook = 'https://127.0.0.1/PLANTED'\n";

/// Waits until `status --check` exits with `code` and its line contains `text`.
fn expect_check(at: &Mounted, options: &[&str], code: i32, text: &str) {
    let mut line = String::new();
    let seen = wait::until_true(text, SOON, || {
        let forebay = at.cluster.forebay(&at.cluster.hosts()[0]).unwrap();
        let output = forebay.args(["status", "--check"]).args(options).output().unwrap();
        line = output.stdout;
        output.status.code() == Some(code) && line.contains(text)
    });
    assert!(seen.is_ok() && line.lines().count() == 1, "expected {code} and '{text}': {line}");
}

fn codes(alerts: &Value) -> Vec<&str> {
    alerts.as_array().unwrap().iter().map(|alert| alert["code"].as_str().unwrap()).collect()
}

#[test]
fn failures_raise_alerts_and_change_the_exit_code_of_the_check() {
    let mut at = Mounted::start(1, &ClusterSettings { drive_mib: 512, ..ClusterSettings::default() }).unwrap();
    let folder = at.lab.cold().join("watched");
    std::fs::create_dir_all(&folder).unwrap();
    at.cluster.ask(&["fs", "tier", "attach", "demo", "cold", "file:///run/lab/cold/watched"]).unwrap();
    at.run(0, "head -c 1048576 /dev/urandom >file; sync file").unwrap();
    expect_check(&at, &[], 0, "FOREBAY OK - cluster lab: 6 of 6 hosts up | alerts=0");

    let shown = at.cluster.ask(&["fs", "show", "demo"]).unwrap();
    assert!(shown["hot_bytes"].as_u64() >= Some(1 << 20) && shown["tiers"][0]["reachable"] == true, "{shown}");
    let hosts = at.cluster.ask(&["cluster", "host", "list"]).unwrap();
    assert!(hosts[5]["version"].is_string() && hosts[5]["uptime_s"].is_u64(), "{hosts}");
    let rates = at.cluster.ask(&["stats", "--category", "ops", "--interval", "1"]).unwrap();
    assert!(rates["hosts"][5]["rates"]["read_per_sec"].is_number(), "{rates}");

    let (first, site) = (&at.cluster.hosts()[0], ["--site", "/run/forebay/site.toml"]);
    expect_check(&at, &site, 3, "FOREBAY UNKNOWN - ");
    first.command("/bin/bash").args(["-c", "cat >/run/forebay/site.toml"]).input(SITE.to_owned()).run().unwrap();
    expect_check(&at, &site, 2, "FOREBAY CRITICAL - the stager does not answer");

    let bundle = at.cluster.ask(&[site[0], site[1], "diags", "--output", "/run/forebay/diags.tar.zst"]).unwrap();
    assert_eq!(bundle["health"], "critical", "{bundle}");
    let files = bundle["files"].as_array().unwrap();
    assert!(["events.json", "journal.log"].iter().all(|name| files.iter().any(|file| file == name)), "{bundle}");
    assert_eq!(first.shell(&User::root(), "stat -c %a /run/forebay/diags.tar.zst").unwrap(), "600\n");
    assert!(at.cluster.ask(&["diags", "--output", "/run/forebay/diags.tar.zst"]).is_err());

    let last = at.cluster.names().pop().unwrap();
    at.cluster.kill(&[&last]).unwrap();
    at.cluster.wait_down(&[&last], SOON).unwrap();
    expect_check(&at, &[], 1, &format!("FOREBAY WARNING - host {last} "));
    assert_eq!(at.cluster.ask(&["status"]).unwrap()["health"], "warning");

    std::fs::remove_dir_all(&folder).unwrap();
    assert!(codes(&at.cluster.ask(&["alerts"]).unwrap()).contains(&"host-down"));
    assert_eq!(codes(&at.cluster.ask(&["alerts", "--severity", "critical"]).unwrap()), ["tier-unreachable"]);

    let names = at.cluster.names();
    at.cluster.kill(&names[..5].iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    expect_check(&at, &[], 2, "the cluster does not report its state");
}
