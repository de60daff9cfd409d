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

#[test]
fn long_data_tools_work_on_the_files_of_a_job() {
    check_with("s3-data-tools", &settings(), "data_tools.py", SOON);
}
