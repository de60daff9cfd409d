//! Two Ceph gateways in front of one store, each of which is killed during a transfer.

use forebay_tests::bench::peers::packages;

use super::*;

const SETTINGS: &str = "/run/lab/disk/ceph/ceph.conf";

/// Starts a monitor and one OSD that keeps its data in memory.
fn start_ceph(node: &Node) -> [Daemon; 2] {
    let (address, fsid) = (node.address(), "6f1c2f0e-5b0a-4c57-9a55-0d3e7c1b2a90");
    let settings = [
        "[global]",
        &format!("fsid = {fsid}\nmon host = [v2:{address}:3300]\npublic addr = {address}"),
        "auth cluster required = none\nauth service required = none\nauth client required = none",
        "run dir = /run\nlog file = /dev/null\nmon cluster log file = /dev/null\ncrash dir = /run",
        "mon data = /run/lab/disk/ceph/mon\nmon data avail crit = 0\nosd data = /run/lab/disk/ceph/osd",
        "osd objectstore = memstore\nmemstore device bytes = 4294967296\nosd crush chooseleaf type = 0",
        "osd pool default size = 1\nosd pool default pg num = 4\nosd pool default pg autoscale mode = off",
        "ms mon client mode = crc\nrgw data = /run\nrgw thread pool size = 32\nrgw mp lock max time = 10",
    ];
    let script = format!(
        "mkdir -p /run/lab/disk/ceph/osd && cd /run/lab/disk/ceph && echo '{}' > ceph.conf
        monmaptool --create --fsid {fsid} --addv a '[v2:{address}:3300]' monmap
        ceph-mon -c ceph.conf --mkfs -i a --monmap monmap",
        settings.join("\n")
    );
    shell(node, &script);
    let start = |program: &'static str, id: &'static str| {
        Daemon::start(node, program, move |node| Ok(node.command(program).args(["-f", "-c", SETTINGS, "-i", id])))
            .unwrap()
    };
    let monitor = start("ceph-mon", "a");
    shell(node, &format!("ceph -c {SETTINGS} osd new {fsid} 0; ceph-osd -c {SETTINGS} -i 0 --mkfs --osd-uuid {fsid}"));
    [monitor, start("ceph-osd", "0")]
}

fn start_gateway(node: &Node, port: u16) -> Daemon {
    let gateway = Daemon::start(node, &format!("radosgw-{port}"), move |node| {
        let (name, frontend) = (format!("client.{port}"), format!("beast endpoint={}:{port}", node.address()));
        Ok(node.command("radosgw").args(["-d", "-c", SETTINGS, "-n", &name, "--rgw-frontends", &frontend]))
    });
    let gateway = gateway.unwrap();
    wait_for_gateway(&gateway, port);
    gateway
}

fn wait_for_gateway(gateway: &Daemon, port: u16) {
    let url = format!("http://{}:{port}/", gateway.node().address());
    gateway
        .wait_ready(2 * SOON, || gateway.node().command("curl").args(["-sf", "-m", "5", &url]).run().is_ok())
        .unwrap();
}

/// Runs a transfer, and kills the gateway once it has served two requests whose log lines contain `request`.
fn kill_during(at: &Mounted, words: &str, gateway: &Daemon, request: &str) {
    let served = || gateway.log_text().lines().filter(|line| line.contains("beast:") && line.contains(request)).count();
    let failovers = || host_logs(at).matches("an endpoint of a cold tier is down").count();
    let (served_before, failovers_before) = (served(), failovers());
    std::thread::scope(|scope| {
        let transfer = scope.spawn(|| succeeds(at, words));
        wait::until_true("the gateway takes part", SOON, || served() >= served_before + 2).unwrap();
        gateway.kill().unwrap();
        assert!(!transfer.is_finished(), "the transfer ended before the gateway was killed");
    });
    assert!(failovers() > failovers_before, "no request had to fail over");
}

#[test]
fn long_transfers_survive_a_killed_ceph_gateway() {
    packages::install(&["ceph-common", "ceph-mon", "ceph-osd", "radosgw", "curl"]).unwrap();
    let at = start();
    at.lab.expect_logged(&["an endpoint of a cold tier is down"]);
    let (node, address) = (at.client(0), at.client(0).address());
    let _ceph = start_ceph(node);
    let (mut one, two) = (start_gateway(node, 8001), start_gateway(node, 8002));
    let script = format!(
        "radosgw-admin -c {SETTINGS} user create --uid lab --display-name lab --access-key lab --secret-key {SECRET} \
            | install -m 600 /dev/stdin {CREDENTIALS}
        curl -sSf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u lab:{SECRET} -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
            http://{address}:8001/cold"
    );
    shell(node, &script);
    let endpoints = format!("--endpoint http://{address}:8001,weight=2 --endpoint http://{address}:8002");
    let report = succeeds(&at, &format!("fs tier attach demo cold s3://cold {endpoints} --credentials {CREDENTIALS}"));
    assert_all_works(&report);

    write_data(&at, (8, 40), 200);
    kill_during(&at, "fs export demo /alice/data s3://cold/out/", &one, "partNumber=");
    let report = succeeds(&at, "fs tier check demo cold");
    assert_eq!(report["endpoints"][format!("http://{address}:8001")]["ok"], false, "{report}");
    one.restart().unwrap();
    wait_for_gateway(&one, 8001);
    succeeds(&at, "fs import demo s3://cold/out/ /back");
    kill_during(&at, "fs recall demo /back", &two, "GET /cold/out/large");
    one.kill().unwrap();
    verify(&at, "back");
}
