//! `forebay-s3`.

use super::*;

/// Runs a program of `tests/gateways` as root on a client. It starts its own gateways.
fn check(settings: &ClusterSettings, program: &str, deadline: Duration) {
    check_with("s3-clients", settings, program, deadline);
}

fn check_with(tools: &str, settings: &ClusterSettings, program: &str, deadline: Duration) {
    let at = Mounted::start(1, settings).unwrap();
    share_scripts(&at.lab);
    let clients = format!("{}/{tools}", paths::BIN);
    let seed = std::env::var("FOREBAY_SEED").unwrap_or("1".into());
    let script = format!(
        "test -e {clients}/installed || fail 'run tests/python-tools {tools} first'\nFOREBAY_SEED={seed} {clients}/bin/python $T/{program}"
    );
    print!("{}", run(&at, 0, &script, deadline));
    at.cluster.ask(&["fsck", "demo"]).unwrap();
}

#[test]
fn objects_are_files() {
    check(&settings(), "objects.py", SOON);
}

#[test]
fn a_key_can_do_what_its_user_can() {
    check(&ClusterSettings { encrypt: true, ..settings() }, "access.py", SOON);
}

#[test]
fn listings_are_in_the_order_of_keys() {
    check(&settings(), "listing.py 10000", SOON);
}

#[test]
fn uploads_in_parts_share_data_and_resume() {
    check(&settings(), "uploads.py", SOON);
}

#[test]
fn no_part_of_a_request_is_ignored() {
    check(&settings(), "options.py", SOON);
}

#[test]
fn real_clients_copy_trees_and_survive_a_gateway() {
    check(&settings(), "clients.py", SOON);
}

#[test]
fn long_the_last_page_of_a_large_directory_costs_as_much_as_the_first() {
    check(&settings(), "listing.py 200000", 5 * SOON);
}

/// Makes a client a gateway with keepalived. `has N` says whether it has the Nth of the addresses.
const FLOATING: &str = r#"
floating() { echo "$(getent hosts c1 | cut -d . -f 1-2).250.$1"; }
has() { [ -n "$(ip -oneline address show to "$(floating $1)")" ]; }
lacks() { ! has $1; }
serve() { forebay-s3 --key $KEY </dev/null 2>>$LOG/$HOSTNAME-forebay-s3.log >&2 & echo $! >/run/s3.pid; }
set_up() {
    write_site; install -D "$(command -v forebay-site)" /etc/programs/forebay-site
    cat >>/etc/forebay/site.toml <<END
paths.bin = "/etc/programs"
s3 = { listen = "0.0.0.0:7480", plain_http = true }
[gateways]
hosts = [$(getent hosts c1 c2 | awk '{ printf "\"%s\", ", $1 }')]
s3_addresses = ["$(floating 1)", "$(floating 2)"]
interface = "eth0"
END
    mkdir -p /etc/selinux /usr/libexec; touch /etc/selinux/config; mount -t tmpfs -o mode=755 programs /usr/libexec
    forebay-site install --role gateway --yes; forebay-site gen keepalived >/etc/keepalived.conf
    grep -q /usr/libexec/keepalived/ /etc/keepalived.conf
    serve; keepalived --dont-fork --log-console --vrrp -f /etc/keepalived.conf </dev/null &>$LOG/$HOSTNAME-keepalived.txt &
}
sent() { awk '$1 == "eth0:" { print $10 }' /proc/net/dev; }
get() {
    . $T/key; curl -fsS -m 20 --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://$(floating $1):7480/data/f | cmp - $T/f
}
"#;

#[test]
fn long_each_gateway_replies_over_its_own_link_and_takes_the_address_of_a_failed_one() {
    let at = Mounted::start(3, &settings()).unwrap();
    let on = |place: usize, script: &str| run(&at, place, &format!("{FLOATING}{script}"), SOON);
    on(2, "noise $T/f 16M; install -D -o alice $T/f $M/data/f; sync $M/data/f; fb s3 bucket add data demo/data");
    on(2, "fb s3 key create --user alice >$T/key");
    on(0, "set_up");
    on(1, "set_up");
    for failed in [None, Some(0), Some(1)] {
        if let Some(place) = failed {
            on(place, &format!("kill $(cat /run/s3.pid); within 60 lacks {}", place + 1));
            on(1 - place, "within 60 has 1; within 60 has 2");
            on(2, "within 60 get 1; within 60 get 2");
            on(place, "serve");
        }
        on(0, "within 60 has 1; within 60 lacks 2");
        on(1, "within 60 has 2; within 60 lacks 1");
        for place in [0, 1] {
            let sent = || [0, 1].map(|place| on(place, "sent").trim().parse::<u64>().unwrap());
            let before = sent();
            on(2, &format!("within 60 get {}", place + 1));
            let [own, other] = [place, 1 - place].map(|place| sent()[place] - before[place]);
            assert!(own >= 16 << 20 && other < 1 << 20, "gateway {place} sent {own} bytes, and the other {other}");
        }
    }
    on(0, "ip link set eth0 down");
    on(2, "within 60 get 1");
    on(0, "ip link set eth0 up");
}

#[test]
fn long_data_tools_work_on_the_files_of_a_job() {
    check_with("s3-data-tools", &settings(), "data_tools.py", SOON);
}
