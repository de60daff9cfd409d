use super::*;

#[test]
fn mount_units_are_named_after_their_mount_point() {
    for (path, name) in [
        ("/mnt/forebay", "mnt-forebay"),
        ("/mnt/fore-bay/", "mnt-fore\\x2dbay"),
        ("/", "-"),
        ("/.hidden/a.b", "\\x2ehidden-a.b"),
        ("/é", "\\xc3\\xa9"),
    ] {
        assert_eq!(escape_path(path), name);
    }
}

#[test]
fn units_name_the_sites_paths() {
    let text = include_str!("../../site.example.toml");
    let config = SiteConfig::parse(text, std::path::Path::new("site.example.toml")).unwrap();
    let units = systemd(&config, "/etc/forebay/site.toml");
    let names: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
    assert_eq!(names, ["forebayd@.service", "forebay-stagerd.service", "mnt-forebay.mount", "forebay-local.service"]);
    assert!(units[1].content.contains("Environment=FOREBAY_SITE=/etc/forebay/site.toml\n"));
    let mount = &units[2].content;
    assert!(mount.contains("What=st1.example.org:7440,st2.example.org:7440,st3.example.org:7440/scratch\n"), "{mount}");
    assert!(mount.contains("Where=/mnt/forebay\n") && mount.contains("key=/etc/forebay/cluster.key"), "{mount}");
}

#[test]
fn storage_unit_names_the_site_s_key_and_can_reach_tiers_below_home() {
    let text = include_str!("../../site.example.toml");
    let mut config = SiteConfig::parse(text, std::path::Path::new("site.example.toml")).unwrap();
    config.storage.key_file = "/srv/keys/forebay".into();
    let unit = forebayd(&config).content;
    assert!(unit.contains("--key \"/srv/keys/forebay\" $FOREBAYD_OPTIONS") && !unit.contains("ProtectHome"), "{unit}");
}

#[test]
fn admin_unit_exists_once_the_api_is_configured() {
    let text = include_str!("../../site.example.toml");
    let mut config = SiteConfig::parse(text, std::path::Path::new("site.example.toml")).unwrap();
    config.admin.listen = "0.0.0.0:7443".to_owned();
    let unit = systemd(&config, "/etc/forebay/site.toml").into_iter().find(|unit| unit.name == "forebay-admin.service");
    assert!(unit.unwrap().content.contains("ExecStart=/usr/bin/forebay admin serve\n"));
}

#[test]
fn clients_start_after_the_local_storage_is_ready() {
    let text = include_str!("../../site.example.toml");
    let config = SiteConfig::parse(text, std::path::Path::new("site.example.toml")).unwrap();
    let has = |unit: &Unit, key: &str, word: &str| {
        let mut values = unit.content.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        assert!(values.any(|value| value.split([' ', ',']).any(|one| one == word)), "{}: {key}={word}", unit.name);
    };
    let (host, mount, stager, admin) = (forebayd(&config), mount(&config), stagerd(&config, "s"), admin(&config, "s"));
    let between = local().name;
    has(&host, "Wants", &between);
    has(&host, "Before", &between);
    has(&mount, "Wants", &between);
    has(&local(), "After", "network-online.target");
    has(&mount, "Options", "nofail");
    for client in [&mount, &stager, &admin] {
        has(client, "After", &between);
    }
    for daemon in [&host, &stager, &admin] {
        has(daemon, "Type", "notify");
        has(daemon, "StartLimitIntervalSec", "0");
    }
}
