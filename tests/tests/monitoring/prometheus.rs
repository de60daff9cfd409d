//! The generated settings, in a real Prometheus that scrapes hosts, a client and the stager.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::node::own_program;
use forebay_tests::{ClusterSettings, Daemon, Mounted, Node, User, paths, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(90);
const DIR: &str = "/run/lab/disk";
const SITE: &str = "/run/lab/disk/site.toml";

/// The words of `text` that are names of Forebay's metrics.
fn metric_names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| word.starts_with("forebay_")).collect()
}

#[test]
fn prometheus_scrapes_every_metric_that_rules_and_dashboard_name() {
    paths::require("/usr/bin/promtool", "prometheus").unwrap();
    let at =
        Mounted::start(1, &ClusterSettings { metrics: true, drive_mib: 512, ..ClusterSettings::default() }).unwrap();
    let (node, here) = (at.client(0), at.client(0).address());
    let shell = |script: &str| node.shell(&User::root(), &format!("cd {DIR}; {script}")).unwrap();
    at.cluster.ask(&["fs", "update", at.cluster.filesystem(), "--capacity", "1GiB", "--dedup", "user"]).unwrap();
    at.cluster.unmount(node).unwrap();
    at.cluster.mount_command(node, &format!(",metrics={here}:9441")).run().unwrap();
    let site = format!(
        "schema = 1\n[cluster]\nname = 'lab'\n[storage]\nhosts = {:?}\nfilesystem = 'demo'\n\
         [store]\njournal = '{DIR}/journal'\n[slurm]\nsqueue = '{DIR}/squeue'\nscontrol = '/bin/false'\n\
         [remote]\nenabled = false\nhost = '{here}'\n[metrics]\nenabled = true\n[gateways]\nhosts = ['{here}']\n\
         [s3]\nlisten = '127.0.0.1:7480'\ncertificate = '{DIR}/s3.crt'\nprivate_key = '{DIR}/s3.key'\n",
        at.cluster.addresses()
    );
    std::fs::write(node.disk().join("site.toml"), site).unwrap();
    // The format itself has the separators of a header line, so this lists no jobs.
    shell(r#"printf '%s\n' '#!/bin/sh' 'echo "$SQUEUE_FORMAT2"' >squeue && chmod +x squeue"#);
    std::fs::write(node.disk().join("forebay-client-targets.yml"), format!("[{{targets: ['{here}:9441']}}]")).unwrap();
    for what in ["prometheus", "grafana"] {
        own_program(node, "forebay-site").unwrap().args(["gen", what, "--file", SITE, "--dir", DIR]).run().unwrap();
    }
    shell("promtool check config forebay-scrape.yml && promtool check rules forebay-rules.yml");
    shell("sed -i 's/scrape_interval: 15s/scrape_interval: 1s/' forebay-scrape.yml");
    let stager = |node: &Node| Ok(own_program(node, "forebay-stagerd")?.args(["--config", SITE]));
    let stager = Daemon::start(node, "forebay-stagerd", stager).unwrap();
    shell(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 -keyout s3.key -out s3.crt",
    );
    let gateway = |node: &Node| Ok(own_program(node, "forebay-s3")?.args(["--site", SITE]));
    let _gateway = Daemon::start(node, "forebay-s3", gateway).unwrap();
    let prometheus = |node: &Node| {
        Ok(node.command("/usr/bin/prometheus").args([
            format!("--config.file={DIR}/forebay-scrape.yml"),
            format!("--storage.tsdb.path={DIR}/tsdb"),
            format!("--web.listen-address={}:9090", node.address()),
        ]))
    };
    let _prometheus = Daemon::start(node, "prometheus", prometheus).unwrap();
    // The shell outlives its command, as a job script does.
    let write =
        format!("dd if=/dev/urandom of={MOUNT}/f bs=1M count=4 iflag=fullblock conv=fsync && sleep 0.5; exit $?");
    node.command("/bin/bash").args(["-c", &write]).env("SLURM_JOB_ID", "41").run().unwrap();
    let is_indexed = || at.cluster.ask(&["fs", "show", "demo"]).is_ok_and(|fs| fs["indexed_blocks"] == 4);
    wait::until_true("the file's hints", SOON, is_indexed).unwrap();
    shell(&format!("dd if={MOUNT}/f of={MOUNT}/copy bs=1M iflag=fullblock conv=fsync"));

    stager.wait_log("serving metrics", SOON).unwrap();
    let hosts = at.cluster.hosts().iter().map(|host| format!("{}:9440", host.address()));
    for target in hosts.chain([format!("{here}:9441"), format!("{here}:9442")]) {
        let (host, port) = target.split_once(':').unwrap();
        let get = format!("exec 3<>/dev/tcp/{host}/{port}; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3");
        let reply = node.command("/bin/bash").args(["-ec", &get]).run().unwrap();
        let page = format!("{}\n", reply[reply.find("# HELP").expect(&target)..].trim_end());
        node.command("/usr/bin/promtool").args(["check", "metrics"]).input(page).run().unwrap();
    }

    let server = format!("http://{here}:9090");
    let query = |query: &str| node.command("/usr/bin/promtool").args(["query", "instant", &server, query]).run();
    let files = shell("cat forebay-rules.yml forebay-dashboard.json");
    let names = metric_names(&files);
    assert!(names.len() > 10, "{names:?}");
    let values = [
        "count(up{cluster='lab'} == 1) == 9",
        "sum(forebay_cluster_host_up) == 6",
        "sum(forebay_host_io_bytes_total{operation='write'}) >= 6 * 1048576",
        "forebay_client_latency_seconds_bucket{operation='write',le='+Inf'} >= 4",
        "forebay_job_io_bytes_total{slurm_job='41',operation='write'} == 4 * 1048576",
        "forebay_filesystem_deduplicated_bytes_total{filesystem='demo'} == 4 * 1048576",
    ];
    for wanted in names.into_iter().chain(values) {
        wait::until_true(wanted, SOON, || query(wanted).is_ok_and(|found| found.contains("=>"))).unwrap();
    }
    let dashboard: Value = serde_json::from_str(&shell("cat forebay-dashboard.json")).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        query(panel["targets"][0]["expr"].as_str().unwrap()).unwrap();
    }
}
