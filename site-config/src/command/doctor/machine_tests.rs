use super::*;

const SITE: &str = "schema = 1\ncluster.name = 'c'\nstorage = { hosts = ['h:1'], filesystem = 'f' }\n\
                    share = [{ name = 'a', path = '/', protocols = ['smb'], clients = ['*'] }]";
const THRESHOLD: (&str, &str) = ("proc/sys/net/ipv4/neigh/default/gc_thresh3", "1024\n");
const ENFORCING: (&str, &str) = ("sys/fs/selinux/enforce", "1");

/// The remedies for a machine with these files.
fn remedies(role: Role, nodes: usize, files: &[(&str, &str)]) -> String {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        std::fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
        std::fs::write(root.path().join(path), text).unwrap();
    }
    let mut report = Report { ok: true, roles: vec![role], findings: Vec::new() };
    check(&SiteConfig::parse(SITE, Path::new("site.toml")).unwrap(), root.path(), nodes, &mut report);
    report.findings.into_iter().map(|finding| finding.remedy).collect()
}

#[test]
fn each_harmful_setting_gets_its_remedy_and_its_correction_none() {
    let (pruned, wrapped) = (generate::updatedb_conf(""), format!("script \"{FAILOVER_WRAPPER} check\""));
    let table =
        |entries: &str, fulls: &str| format!("entries allocs table_fulls\n{entries} 9 0\n{entries} 9 {fulls}\n");
    let (calm, busy, full) = (table("00000020", "0"), table("00000350", "0"), table("00000020", "0000000a"));
    let keepalived = "script \"/usr/bin/forebay-site failover check\"";
    for (role, path, harmful, corrected, remedy) in [
        (Role::Node, "etc/updatedb.conf", "PRUNEFS=\"NFS lustre\"\n", pruned.as_str(), "PRUNEFS"),
        (Role::Storage, "proc/sys/kernel/io_uring_disabled", "2\n", "1\n", "io_uring_disabled = 1"),
        (Role::Storage, "proc/sys/net/core/somaxconn", "128\n", "4096\n", "somaxconn = 4096"),
        (Role::Storage, "proc/net/stat/arp_cache", busy.as_str(), calm.as_str(), "gc_thresh3 = 4096"),
        (Role::Storage, "proc/net/stat/arp_cache", full.as_str(), calm.as_str(), "gc_thresh3 = 4096"),
        (Role::Gateway, "sys/fs/selinux/booleans/samba_share_fusefs", "0 0", "1 1", "-P samba_share_fusefs"),
        (Role::Gateway, "sys/fs/selinux/booleans/haproxy_connect_any", "0 0", "1 1", "-P haproxy_connect_any"),
        (Role::Gateway, "etc/keepalived/keepalived.conf", keepalived, wrapped.as_str(), "--role gateway"),
    ] {
        let haproxy = ("etc/haproxy/haproxy.cfg", "listen forebay-s3 from forebay");
        let with = |text: &str| remedies(role, 0, &[THRESHOLD, ENFORCING, haproxy, (path, text)]);
        assert!(with(harmful).contains(remedy), "{path}: {}", with(harmful));
        assert_eq!(with(corrected), "", "{path}");
    }
    assert!(remedies(Role::Controller, 1500, &[THRESHOLD]).contains("gc_thresh3 = 8192"));
    assert_eq!(remedies(Role::Controller, 500, &[THRESHOLD]), "");
}
