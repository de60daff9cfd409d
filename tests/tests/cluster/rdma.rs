//! RDMA in the real programs: on the software device of a guest, and on a machine that has none.

use std::process::Command;

use forebay_tests::demo::rdma::GuestRun;
use forebay_tests::demo::screen::Screen;
use forebay_tests::paths;

const FILE_BYTES: u64 = 64 << 20;
/// Size of the files that `tests/guest/cluster` uses for movers and faults.
const SMALL_BYTES: u64 = 16 << 20;

/// The shared libraries that a built file names.
fn needed(name: &str) -> String {
    let output = Command::new("readelf").arg("-d").arg(paths::built(name).unwrap()).output().unwrap();
    assert!(output.status.success(), "readelf -d {name}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn only_the_verbs_library_links_libibverbs() {
    assert!(needed("libforebay_verbs.so").contains("libibverbs.so"));
    for program in ["forebayd", "forebay-client", "forebay", "forebay-stagerd"] {
        let needed = needed(program);
        assert!(needed.contains("libc.so") && !needed.contains("verbs") && !needed.contains("rdmacm"), "{needed}");
    }
}

#[test]
fn a_host_that_requires_rdma_does_not_start_without_it() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    let keygen = Command::new(paths::built("forebay").unwrap()).args(["cluster", "keygen"]).arg(&key).output();
    assert!(keygen.unwrap().status.success());
    // The loopback address belongs to no RDMA device, so this fails on a machine that has one too.
    for (mode, code, said) in [("require", 1, "RDMA is required but cannot be used"), ("on", 2, "use auto")] {
        let mut host = Command::new("timeout");
        host.arg("60").arg(paths::built("forebayd").unwrap()).args(["--listen", "127.0.0.1:0", "--rdma", mode]);
        let output = host.arg("--key").arg(&key).arg("--dir").arg(dir.path().join("host")).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.contains(said), "{}: {stderr}", output.status);
    }
}

#[test]
fn long_a_cluster_moves_chunks_over_verbs_and_survives_faults() {
    let guest = GuestRun::play(&paths::workspace(), FILE_BYTES, true, &Screen::new()).unwrap();
    let record = guest.record().unwrap();
    println!("{record:?}");
    assert_eq!(record.faults(), Vec::<String>::new());

    let moved = |counter| guest.hosts("moved", counter).unwrap() - guest.hosts("small", counter).unwrap();
    let (rdma, tcp) = (moved("rdma_bytes"), moved("tcp_chunk_bytes"));
    // Movers do not wait long for their first links, so their first chunks may take TCP.
    println!("movers: {rdma} bytes over RDMA, {tcp} over TCP");
    assert!(rdma + tcp >= 4 * SMALL_BYTES && rdma >= SMALL_BYTES / 2);

    let refusal = guest.text("wrong-key.txt").unwrap();
    assert!(refusal.contains("refused our cluster key"), "{refusal}");

    let unused = |point: &str| guest.value(&format!("{point}.client.json"), "/paths/unused/rdma").unwrap().to_string();
    let bytes = |point| ["rdma_bytes", "tcp_chunk_bytes"].map(|counter| guest.client(point, counter).unwrap());
    assert!(bytes("credential")[0] >= 1 << 20, "{:?}", bytes("credential"));
    assert!(bytes("no-rule").iter().sum::<u64>() < FILE_BYTES, "{:?}", bytes("no-rule"));
    assert!(guest.text("no-rule.txt").unwrap().starts_with("cat: "));

    assert!(unused("killed").contains("no link to 10.9.0.1:7004"), "{}", unused("killed"));
    assert!(bytes("killed")[0] >= SMALL_BYTES / 100 * 99, "the other hosts kept their links: {:?}", bytes("killed"));

    assert!(unused("removed").contains("no link to 4 hosts"), "{}", unused("removed"));
    assert!(bytes("removed").iter().all(|bytes| *bytes > 0), "both transports: {:?}", bytes("removed"));

    let refusal = guest.text("no-device.txt").unwrap();
    assert!(refusal.contains("RDMA is required but cannot be used"), "{refusal}");
    assert!(bytes("without")[0] == 0 && bytes("without")[1] >= SMALL_BYTES, "{:?}", bytes("without"));
    println!("{}; {}; {}", unused("killed"), unused("removed"), unused("without"));
}
