//! The event log, through the command line and across the loss of a host.

use std::time::Duration;

use forebay_tests::{ClusterSettings, Mounted};

fn messages(at: &Mounted, options: &[&str]) -> Vec<String> {
    let events = at.cluster.ask(&[&["events"], options].concat()).unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let line = |event: &serde_json::Value| {
        format!("{}: {}", text(&event["actor"]).split('@').next().unwrap(), text(&event["text"]))
    };
    events.as_array().unwrap().iter().map(line).collect()
}

#[test]
fn changes_and_failures_are_events() {
    let mut at = Mounted::start(1, &ClusterSettings { drive_mib: 512, ..ClusterSettings::default() }).unwrap();
    at.cluster.ask(&["fs", "quota", "set", "demo", "--user", "7", "--hard-files", "9"]).unwrap();
    let last = at.cluster.names().pop().unwrap();
    at.cluster.kill(&[&last]).unwrap();
    at.cluster.wait_down(&[&last], Duration::from_secs(60)).unwrap();

    let quota = "root: ran forebay fs quota set demo --user 7 --hard-files 9";
    assert_eq!(messages(&at, &["--category", "filesystem"]), ["root: created filesystem 'demo'", quota]);
    assert_eq!(messages(&at, &["--category", "filesystem", "--since", "1h", "--limit", "1"]), [quota]);
    let critical = messages(&at, &["--severity", "critical"]);
    assert!(critical.contains(&format!("cluster: host {last} is down")), "{critical:?}");
    assert!(critical.iter().all(|line| line.starts_with("cluster: ")), "{critical:?}");
    assert!(messages(&at, &["--since", "2999-01-01"]).is_empty());
}
