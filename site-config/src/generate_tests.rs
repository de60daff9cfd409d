use std::collections::BTreeMap;
use std::path::Path;

use super::*;

fn config(more: &str) -> SiteConfig {
    let text = format!(
        "schema = 1\ncluster = {{ name = \"c\" }}\nstorage = {{ hosts = [\"h:1\"], filesystem = \"f\" }}\n{more}"
    );
    SiteConfig::parse(&text, Path::new("site.toml")).unwrap()
}

fn keys(text: &str) -> BTreeMap<&str, &str> {
    let mut found = BTreeMap::new();
    for (key, value) in text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')) {
        assert!(found.insert(key, value).is_none(), "{key} is there twice");
    }
    found
}

#[test]
fn slurm_conf_has_what_the_hooks_need() {
    let text = slurm_conf(&config("paths = { libexec = \"/opt/fb\" }\n"), SlurmVersion::Auto);
    let keys = keys(&text);
    for (key, value) in [
        ("PrologFlags", "Alloc,Contain,DeferBatch"),
        ("Prolog", "/opt/fb/prolog"),
        ("Epilog", "/opt/fb/epilog"),
        ("PrologEpilogTimeout", "120"),
        ("SchedulerParameters", "nohold_on_prolog_fail"),
        ("JobSubmitPlugins", "lua"),
        ("JobRequeue", "1"),
        ("JobCompType", "jobcomp/script"),
        ("JobCompLoc", "/opt/fb/epilog"),
    ] {
        assert_eq!(keys.get(key), Some(&value), "{text}");
    }
    assert!(text.contains("Slurm 22.05"));
}

#[test]
fn slurm_never_kills_a_hook_within_its_budget() {
    let slow = config("node = { prolog_budget = \"10m\" }\nflush = { epilog_budget = \"20m\" }\n");
    assert_eq!(keys(&slurm_conf(&slow, SlurmVersion::OLDEST))["PrologEpilogTimeout"], "2430");
    let text = slurm_conf(&slow, SlurmVersion::Release(25, 5));
    let keys = keys(&text);
    assert_eq!((keys["PrologTimeout"], keys["EpilogTimeout"]), ("1230", "2430"));
    assert!(!keys.contains_key("PrologEpilogTimeout"));
}

#[test]
fn plugstack_loads_the_plugin() {
    let text = plugstack(&config("paths = { spank = \"/usr/lib/x/spank_forebay.so\" }\n"));
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(lines, ["required /usr/lib/x/spank_forebay.so bypass_library=/usr/lib64/libforebay_bypass.so"]);
    let text = plugstack(&config("bypass = { preload = true, library = \"/b.so\" }\nsocket = { node = \"/n\" }\n"));
    assert!(text.ends_with("spank_forebay.so bypass_library=/b.so bypass=on socket=/n\n"), "{text}");
}

fn settings(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.starts_with('#')).collect()
}

#[test]
fn containers_bind_mounts_and_library_at_host_paths() {
    let site = config("node = { mount = \"/fb/\" }\nbypass = { library = \"/b.so\" }\n");
    assert_eq!(settings(&apptainer(&site)), ["bind path = /fb/", "bind path = /fb-datasets", "bind path = /b.so"]);
    assert_eq!(
        settings(&enroot(&site)),
        [
            "/fb/ /fb/ none x-create=dir,bind,rw,nosuid,nodev,nofail,silent",
            "/fb-datasets /fb-datasets none x-create=dir,rbind,ro,nosuid,nodev,nofail,silent",
            "/b.so /b.so none x-create=file,bind,ro,nosuid,nodev,nofail,silent",
        ]
    );
}

#[test]
fn bypass_settings_reach_mount_unit_and_containers() {
    for (keys, options, binds) in [
        ("", "node.sock\n", 3),
        ("dataset_mount = \"none\", rdma = \"off\"", "node.sock,datasets=none,rdma=off\n", 2),
        ("dataset_mount = \"/sets\", rdma = \"require\"", "node.sock,datasets=/sets,rdma=require\n", 3),
    ] {
        let site = config(&format!("bypass = {{ {keys} }}\n"));
        let unit = systemd(&site, "/site.toml").into_iter().find(|unit| unit.name.ends_with(".mount")).unwrap().content;
        assert!(unit.contains(options), "{unit}");
        for text in [apptainer(&site), enroot(&site)] {
            assert_eq!((settings(&text).len(), text.contains("/sets")), (binds, keys.contains("/sets")), "{text}");
        }
    }
}

#[test]
fn job_submit_knows_every_word() {
    let text = job_submit();
    assert!(!text.contains("@TABLES@"));
    for verb in forebay_directive::grammar::VERBS {
        assert!(text.contains(&format!("name = \"{}\"", verb.name)));
        assert!(verb.keys.iter().all(|key| text.contains(&format!("name = \"{}\"", key.name))));
    }
}

#[test]
fn prometheus_tolerates_a_full_cache_and_scrapes_every_stager() {
    let text =
        "schema = 1\ncluster.name = 'c'\nstorage = { hosts = ['a:1'], filesystem = 'f' }\nremote.host = 'x, y'\n";
    for (cache, threshold) in [("", "> 93 / 100"), ("cache.high = 0.96", "> 97 / 100")] {
        let files = prometheus(&SiteConfig::parse(&format!("{text}{cache}"), Path::new("site.toml")).unwrap());
        assert!(files[0].1.contains(r#"["x:9442","y:9442"]"#), "{}", files[0].1);
        assert_eq!(files[1].1.matches(threshold).count(), 2);
    }
}

#[test]
fn updatedb_skips_every_type_of_mount_and_keeps_the_site_s_list() {
    let ours = "fuse.forebay fuseblk.forebay fuse.forebay-datasets";
    for (present, expected) in [
        ("# PRUNEFS=\"x\"\nPRUNEFS=\"NFS lustre\"\n", format!("# PRUNEFS=\"x\"\nPRUNEFS=\"NFS lustre {ours}\"\n")),
        ("PRUNEFS = \"fuse.forebay\" # ours", format!("PRUNEFS = \"{ours}\" # ours")),
        ("PRUNEPATHS=\"/tmp\"", format!("PRUNEFS=\"{ours}\"\nPRUNEPATHS=\"/tmp\"")),
    ] {
        assert_eq!([updatedb_conf(present), updatedb_conf(&expected)], [expected.as_str(); 2]);
    }
}

#[test]
fn haproxy_listens_in_the_family_of_the_shared_address() {
    for (address, bind) in [("10.0.0.9", "bind :443\n"), ("fd00::9", "bind :::443 v4v6\n")] {
        let gateways = format!("gateways = {{ hosts = ['10.0.0.1'], address = '{address}', interface = 'e' }}");
        assert!(haproxy(&config(&format!("s3.listen = '0.0.0.0:7480'\n{gateways}"))).unwrap().contains(bind));
    }
}

#[test]
fn each_gateway_comes_first_for_its_own_s3_address() {
    let gateways = "[gateways]\nhosts = ['10.0.0.1', '10.0.0.2', '10.0.0.3']\ninterface = 'e'\naddress = '10.0.0.9'\n\
                    s3_addresses = ['10.0.1.1', '10.0.1.2', '10.0.1.3']";
    let on = |listen: &str, own: u8| {
        let site = config(&format!("s3.listen = '{listen}:7480'\n{gateways}"));
        keepalived(&site, true, |address| address == std::net::IpAddr::from([10, 0, 0, own]))
    };
    let values = |own: u8, key: &str| -> Vec<u8> {
        on("0.0.0.0", own).unwrap().lines().filter_map(|line| line.trim().strip_prefix(key)?.parse().ok()).collect()
    };
    assert_eq!([1, 2, 3].map(|own| values(own, "priority ")), [[254, 252, 253], [253, 254, 252], [252, 253, 254]]);
    let ids = values(1, "virtual_router_id ");
    assert_eq!((std::collections::BTreeSet::from_iter(&ids).len(), &ids), (4, &values(2, "virtual_router_id ")));
    assert!(!on("0.0.0.0", 1).unwrap().contains("/forebay-site"), "every script is the wrapper");
    assert!(on("0.0.0.0", 4).unwrap_err().contains("run this on each gateway"));
    assert!(on("10.0.0.1", 1).unwrap_err().contains("[s3] listen"));
}
