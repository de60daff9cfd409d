use std::path::Path;

use super::*;
use crate::{GateKind, Retries, Seconds};

const MINIMAL: &str =
    "schema = 1\n[cluster]\nname = \"hpc1\"\n[storage]\nhosts = [\"st1:7000\"]\nfilesystem = \"fs\"\n";
const EXAMPLE: &str = include_str!("../site.example.toml");

fn read(text: &str) -> Result<SiteConfig, SiteError> {
    SiteConfig::parse(text, Path::new("/etc/forebay/site.toml"))
}

fn faults(text: &str) -> Vec<Fault> {
    match read(text) {
        Err(SiteError::Refused { faults, .. }) => faults,
        other => panic!("{text}\n{other:?}"),
    }
}

/// Appends `more` to the minimal file, starting at line 7, and returns the single resulting fault.
fn fault(more: &str) -> Fault {
    let mut found = faults(&format!("{MINIMAL}{more}"));
    assert_eq!(found.len(), 1, "{more}: {found:?}");
    found.remove(0)
}

#[test]
fn the_example_is_the_defaults() {
    let config = read(EXAMPLE).unwrap();
    let keys: Vec<String> = differences(&config).into_iter().map(|one| one.key).collect();
    assert_eq!(keys, ["access", "cluster.name", "storage.filesystem", "storage.hosts"]);
    assert_eq!(config.gate.hold_max, Seconds(172_800));
    assert_eq!(config.stage_in.retries, Retries::Forever);
}

#[test]
fn the_line_that_is_printed_shares_a_tier_at_the_end_of_any_file() {
    let mut text = EXAMPLE.to_owned();
    for url in ["s3://b", "az://c/some.dir"] {
        let notice = read(&text).unwrap().tier_access().notice(url).unwrap();
        assert!(notice.contains(&format!("only {url}/users/USER/")), "{notice}");
        text += &format!("{}\n", notice.rsplit_once(": ").unwrap().1);
        assert_eq!(read(&text).unwrap().tier_access().notice(url), None);
    }
    assert!(!read(&text).unwrap().tier_access().covers("s3://b2"));
    assert!(fault("[shared_tier.bucket]").text.contains("is not the URL of a tier"));
    assert!(fault("[shared_tier.'s3://b']\nusers = ['al']").text.contains("unknown field"));
}

#[test]
fn the_example_shows_every_key_with_its_default() {
    let mut open = String::new();
    for line in EXAMPLE.lines() {
        let commented = line.strip_prefix("# ").filter(|rest| {
            rest.split_once(" = ")
                .is_some_and(|(key, _)| key.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_')))
        });
        open.push_str(commented.unwrap_or(line));
        open.push('\n');
    }
    let config = read(&open).unwrap();
    assert_eq!(config, read(EXAMPLE).unwrap());
    let written = DeTable::parse(&open).unwrap();
    for (section, keys) in known().as_object().unwrap() {
        for key in keys.as_object().into_iter().flatten().map(|(key, _)| key) {
            assert_ne!(
                span_of(written.get_ref(), section, key),
                span_of(written.get_ref(), section, ""),
                "{section}.{key}"
            );
        }
    }
}

#[test]
fn settings_are_parsed_and_listed_as_differences() {
    let config = read(&format!("{MINIMAL}[gate]\ndefault = \"lazy\"\n[stage_in]\nretries = 3\n")).unwrap();
    assert_eq!((config.gate.default, config.stage_in.retries), (GateKind::Lazy, Retries::AtMost(3)));
    let changed = differences(&config);
    let lazy = changed.iter().find(|one| one.key == "gate.default").unwrap();
    assert_eq!((&lazy.default, &lazy.value), (&Value::from("auto"), &Value::from("lazy")));
    let name = changed.iter().find(|one| one.key == "cluster.name").unwrap();
    assert_eq!((&name.default, &name.value), (&Value::Null, &Value::from("hpc1")));
}

#[test]
fn mistakes_are_named_with_place_and_remedy() {
    for (more, line, column, key, part) in [
        ("[gat]\nx = 1\n", 7, 2, "gat", "nearest is 'gate'"),
        ("[gate]\n  hold_maxx = \"1h\"\n", 8, 3, "gate.hold_maxx", "nearest is 'hold_max'"),
        ("[gate]\nqqqqqqqq = \"1h\"\n", 8, 1, "gate.qqqqqqqq", "valid names are default, hold_max"),
        ("[gate]\nlazy_allowed = true\n", 8, 1, "gate.lazy_allowed", "not available in this release"),
        ("[cache]\npolicy = \"lru\"\n", 8, 1, "cache.policy", "not available in this release"),
        ("[cache]\nhigh = 92\n", 8, 8, "cache.high", "from 0 to 1"),
        ("[cache]\nlow = 0.95\n", 8, 7, "cache.low", "not below the high one"),
        ("[endpoints.s3.org]\nurl = \"x\"\n", 7, 2, "endpoints", "forebay fs tier attach"),
        ("[gate]\nhold_max = 48\n", 8, 12, "gate.hold_max", "as the default, \"2d\""),
        ("[gate]\nhold_max = \"48\"\n", 8, 12, "gate.hold_max", "72h"),
        ("[gate]\ndefault = \"bb\"\n", 8, 11, "gate.default", "`hold`"),
        ("[stage_in]\nretries = \"often\"\n", 8, 11, "stage_in.retries", "\"forever\""),
        ("[stage_in]\nretries = 1.5\n", 8, 11, "stage_in.retries", "\"forever\""),
        ("[stage_in]\nbackoff = [\"5m\", \"1s\"]\n", 8, 11, "stage_in.backoff", "shorter first"),
        ("[stage_in]\nbackoff = [\"5x\", \"1s\"]\n", 8, 11, "stage_in.backoff", "duration"),
        ("[stage_in]\nmax_transfers = 0\n", 8, 17, "stage_in.max_transfers", "at least 1"),
        ("[stage_in]\nmax_transfers = -1\n", 8, 17, "stage_in.max_transfers", "the default, 256"),
        ("[notify]\nadmin_comment = \"yes\"\n", 8, 17, "notify.admin_comment", "boolean"),
        ("[slurm]\npoll = \"0s\"\n", 8, 8, "slurm.poll", "at least"),
        ("[node]\nprolog_budget = \"2h\"\n", 8, 17, "node.prolog_budget", "at most"),
        ("[node]\nmount = \"mnt\"\n", 8, 9, "node.mount", "absolute path"),
        ("[paths]\nspank = \"/a b\"\n", 8, 9, "paths.spank", "without spaces"),
        ("[bypass]\nlibrary = \"b.so\"\n", 8, 11, "bypass.library", "absolute path"),
        ("[bypass]\nlibrary = \"/a:b.so\"\n", 8, 11, "bypass.library", "LD_PRELOAD"),
        ("[bypass]\ndataset_mount = \"off\"\n", 8, 17, "bypass.dataset_mount", "\"none\""),
        ("[bypass]\ndataset_mount = \"/a,ro\"\n", 8, 17, "bypass.dataset_mount", "comma"),
        ("[bypass]\ndataset_mount = \"/mnt/forebay/d\"\n", 8, 17, "bypass.dataset_mount", "inside"),
        ("[bypass]\nrdma = \"on\"\n", 8, 8, "bypass.rdma", "`require`"),
        ("[gate\n", 7, 6, "", "TOML"),
        ("[slurm]\nfull_reconcile = \"60s\"\n", 8, 1, "slurm.full_reconcile", "slurm.poll"),
        ("[breaker]\naction = \"x\"\n", 8, 1, "breaker.action", "not available in this release"),
        ("[breaker]\nsame_cause = 1\n", 8, 14, "breaker.same_cause", "at least 2"),
        ("[mount]\noptions = \"a b\"\n", 8, 11, "mount.options", "without blanks"),
        ("[gate]\nhold_max = \"1s\"\nhold_max = \"2s\"\n", 9, 1, "", "duplicate"),
    ] {
        let found = fault(more);
        assert_eq!((found.line, found.column, found.key.as_str()), (line, column, key), "{found}");
        assert!(found.to_string().contains(part), "{found}");
        assert!(!found.remedy.is_empty());
    }
}

#[test]
fn the_message_starts_with_file_line_and_column() {
    let text = read(&format!("{MINIMAL}[gate]\nhold_maxx = \"1h\"\n")).unwrap_err().to_string();
    assert!(text.starts_with("/etc/forebay/site.toml:8:1: gate.hold_maxx: unknown key of [gate]"), "{text}");
}

#[test]
fn a_section_that_is_no_table_is_named() {
    let found = faults(&format!("gate = 3\n{MINIMAL}"));
    assert_eq!((found[0].line, found[0].column, found[0].key.as_str()), (1, 8, "gate"), "{found:?}");
}

#[test]
fn columns_count_characters() {
    let found = fault("[cluster2] # é\n\"é\" = { \"é\" = 1 }\n");
    assert_eq!((found.line, found.column), (7, 2));
    let found = faults(&MINIMAL.replace("name = \"hpc1\"", "'name' = \"é\", x = 1"));
    assert_eq!(found[0].line, 3);
}

#[test]
fn keys_without_defaults_are_required() {
    for (without, named) in [
        ("schema = 1\n", "schema"),
        ("name = \"hpc1\"\n", "name"),
        ("hosts = [\"st1:7000\"]\n", "hosts"),
        ("filesystem = \"fs\"\n", "filesystem"),
    ] {
        let found = faults(&MINIMAL.replace(without, ""));
        assert!(found[0].to_string().contains(&format!("missing field `{named}`")), "{found:?}");
    }
    for (from, to, key) in [
        ("schema = 1", "schema = 2", "schema"),
        ("\"hpc1\"", "\"\"", "cluster.name"),
        ("\"fs\"", "\"a/b\"", "storage.filesystem"),
        ("[\"st1:7000\"]", "[]", "storage.hosts"),
        ("\"st1:7000\"", "\"st1\"", "storage.hosts"),
    ] {
        let found = faults(&MINIMAL.replace(from, to));
        assert_eq!(found[0].key, key, "{found:?}");
    }
}

#[test]
fn all_unknown_keys_are_named_at_once() {
    let found = faults(&format!("{MINIMAL}[gate]\na = 1\nb = 2\n[zzz]\n"));
    assert_eq!(found.iter().map(|one| one.line).collect::<Vec<_>>(), [8, 9, 10]);
}

#[test]
fn unsupported_keys_are_not_in_the_schema() {
    let known = known();
    for (key, _) in LATER {
        let found = match key.split_once('.') {
            Some((section, key)) => known[section].get(key),
            None => known.get(key),
        };
        assert!(found.is_none(), "{key}");
    }
}

#[test]
fn encodings_and_invisible_characters_are_read_or_named() {
    assert_eq!(read(&format!("\u{FEFF}{}", MINIMAL.replace('\n', "\r\n"))).unwrap(), read(MINIMAL).unwrap());
    assert!(fault("[gate]\nhold_max =\u{A0}\"1h\"\n").text.contains("no-break space"));
    assert!(fault("[gate]\nhold_max = \u{201C}1h\u{201D}\n").text.contains("typographic quote"));
    let refusal = |bytes: &[u8]| decode(bytes, Path::new("f")).unwrap_err().to_string();
    assert!(refusal(b"schema = 1\n# caf\xe9\n").starts_with("f:2:6: this byte is not valid UTF-8"));
    assert!(refusal(b"s\0c\0").contains("save the file as UTF-8"));
    assert_eq!(decode(b"\xff\xfes\0", Path::new("f")).unwrap(), "s");
}

#[test]
fn an_unreadable_file_is_named() {
    let error = SiteConfig::load("/nonexistent/site.toml").unwrap_err().to_string();
    assert!(error.contains("/nonexistent/site.toml") && error.contains("--file"), "{error}");
}

proptest::proptest! {
    #[test]
    fn any_text_is_read_or_refused(text in "([a-z_]{1,9}|[\\[\\]=\".,{}#é \n]|schema|gate){0,24}") {
        let _ = read(&text);
        let _ = read(&format!("{MINIMAL}{text}"));
    }
}

#[test]
fn a_secret_in_the_webhook_is_hidden_and_gets_a_warning() {
    for (webhook, shown, warns) in [
        ("https://chat.example.org/hook/SECRET", "https://chat.example.org/(hidden)", true),
        ("http://me:SECRET@chat.example.org:81", "http://chat.example.org:81/(hidden)", true),
        ("https://chat.example.org?SECRET", "https://chat.example.org/(hidden)", true),
        ("https://chat.example.org/", "https://chat.example.org/", false),
        ("/etc/forebay/webhook.url", "/etc/forebay/webhook.url", false),
    ] {
        let mut config = SiteConfig::blank();
        config.admin.webhook = webhook.into();
        assert!(config.admin.impossible().is_empty());
        assert_eq!(differences(&config)[0].value, shown);
        assert_eq!(config.admin.webhook_warning().is_some(), warns, "{webhook}");
    }
}

fn with_sections(sections: &str) -> Result<SiteConfig, String> {
    let text = format!("schema = 1\n[cluster]\nname = 'c'\n[storage]\nhosts = ['h:1']\nfilesystem = 'f'\n{sections}");
    parse(&text, Path::new("site.toml")).map_err(|error| error.to_string())
}

#[test]
fn the_first_limit_for_a_partition_applies() {
    let limits = "[[io_limit]]\npartitions = ['debug']\nbandwidth = '20MiB'\n[[io_limit]]\npartitions = ['big']\n\
                  [[io_limit]]\noperations = 500";
    let config = with_sections(limits).unwrap();
    let of = |partition| config.io_limit_of(partition).map(|it| (it.bandwidth.map(|size| size.0), it.operations));
    assert_eq!(
        [of("debug"), of("big"), of("other")],
        [(Some(20 << 20), None), (None, None), (None, Some(500))].map(Some)
    );
    assert_eq!(with_sections("").unwrap().io_limit_of("debug"), None);
}

#[test]
fn a_value_that_cannot_work_is_named() {
    let ldap = "[ldap]\nurl = 'ldaps://l'\nuser_base = 'dc=x'\n";
    let role = "[[ldap_role]]\ngroup = 'cn=g,dc=x'\n";
    with_sections(&format!("{ldap}{role}role = 'org-admin'\norganization = 'bio'")).unwrap();
    for (sections, said) in [
        ("[[io_limit]]\nbandwidth = '20KiB'".to_owned(), "at least \"1MiB\""),
        ("[[io_limit]]\noperations = 0".to_owned(), "at least 10"),
        ("[[io_limit]]\npartition = 'a'".to_owned(), "partition"),
        ("[ldap]\nuri = 'x'".to_owned(), "nearest is 'url'"),
        (ldap.to_owned(), "[[ldap_role]]"),
        (format!("{role}role = 'admin'"), "ldap.url"),
        (format!("{ldap}user_filter = '(uid=x)'\n{role}role = 'admin'"), "%u"),
        (format!("{ldap}bind_dn = 'cn=r'\n{role}role = 'admin'"), "bind_password_file"),
        (format!("{ldap}{role}role = 'org-admin'"), "organization"),
        (format!("{ldap}{role}role = 'admin'\norganization = 'bio'"), "org-admin"),
        (format!("{ldap}{role}role = 'boss'"), "read-only"),
    ] {
        let error = with_sections(&sections).unwrap_err();
        assert!(error.contains(said), "{sections}: {error}");
    }
}

#[test]
fn a_gateway_setting_that_cannot_work_is_named() {
    let share = |name: &str, path: &str| format!("[[share]]\nname = '{name}'\npath = '{path}'\nclients = ['*']\n");
    let plain = share("a", "/a");
    let sound = format!("[s3]\nlisten = '[::]:7480'\n{plain}protocols = ['NFS', 'smb']\n{}", share("b", "/b c/"));
    assert!(with_sections(&sound).unwrap().share[0].has_smb());
    for (sections, said) in [
        ("[s3]\nlisten = '7480'".to_owned(), "0.0.0.0:7480"),
        ("[s3]\numask = '777'".to_owned(), "000 to 077"),
        ("[s3]\nnew_buckets = 'scratch/../a'".to_owned(), "scratch/buckets"),
        ("[s3]\ndomain = 's3.example.org:443'".to_owned(), "without a port"),
        ("[gateways]\naddress = '10.0.0.9'".to_owned(), "eth0"),
        ("[gateways]\nhosts = ['10.0.0.9']\naddress = '10.0.0.9'\ninterface = 'e'".to_owned(), "unused address"),
        ("[gateways]\ns3_addresses = ['10.0.0.9']".to_owned(), "one address for each"),
        ("[gateways]\nhosts = ['10.0.0.9']\ns3_addresses = ['10.0.0.9']".to_owned(), "unused addresses"),
        ("[gateways]\nhosts = ['10.0.0.8']\ns3_addresses = ['10.0.0.9']".to_owned(), "eth0"),
        (share("Global", "/a"), "reserves"),
        (share("a]", "/a"), "plain name"),
        (share("a", "a"), "from the filesystem's root"),
        (share("a", "/a/../b"), "from the filesystem's root"),
        (share("a", "/%U"), "misread"),
        (format!("{plain}{}", share("A", "/b")), "two shares"),
        (format!("{plain}{}", share("b", "/a/")), "only once"),
        (plain.replace("'*'", "'h(rw)'"), "list of clients"),
        (plain.replace("'*'", "'10.0.0.0/33'"), "list of clients"),
        (plain.replace("'*'", "'10.0.0.300'"), "list of clients"),
        (format!("{plain}protocols = []"), "is empty"),
        (format!("{plain}protocols = ['smb']\nsecurity = 'krb5'"), "only to NFS"),
    ] {
        let error = with_sections(&sections).unwrap_err();
        assert!(error.contains(said), "{sections}: {error}");
    }
}

#[test]
fn the_settings_that_differ_from_the_defaults_are_listed() {
    let found = differences(&with_sections("[s3]\numask = '027'\n[[io_limit]]\noperations = 500").unwrap());
    let mut keys: Vec<_> = found.iter().map(|it| (it.key.as_str(), it.default.as_str())).collect();
    keys.retain(|(key, _)| !key.starts_with("cluster.") && !key.starts_with("storage."));
    keys.sort_unstable();
    assert_eq!(keys, [("io_limit", None), ("s3.umask", Some("022"))]);
}
