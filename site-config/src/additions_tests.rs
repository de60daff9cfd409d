use super::*;

fn parse(sections: &str) -> Result<Additions, String> {
    let text = format!("schema = 1\n[cluster]\nname = 'c'\n[storage]\nhosts = ['h:1']\nfilesystem = 'f'\n{sections}");
    crate::check::parse_all(&text, Path::new("site.toml")).map(|(_, it)| it).map_err(|error| error.to_string())
}

#[test]
fn the_first_limit_for_a_partition_applies() {
    let limits = "[[io_limit]]\npartitions = ['debug']\nbandwidth = '20MiB'\n[[io_limit]]\npartitions = ['big']\n\
                  [[io_limit]]\noperations = 500";
    let additions = parse(limits).unwrap();
    let of = |partition| additions.io_limit_of(partition).map(|it| (it.bandwidth.map(|size| size.0), it.operations));
    assert_eq!(
        [of("debug"), of("big"), of("other")],
        [(Some(20 << 20), None), (None, None), (None, Some(500))].map(Some)
    );
    assert_eq!(parse("").unwrap().io_limit_of("debug"), None);
}

#[test]
fn a_value_that_cannot_work_is_named() {
    let ldap = "[ldap]\nurl = 'ldaps://l'\nuser_base = 'dc=x'\n";
    let role = "[[ldap_role]]\ngroup = 'cn=g,dc=x'\n";
    parse(&format!("{ldap}{role}role = 'org-admin'\norganization = 'bio'")).unwrap();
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
        let error = parse(&sections).unwrap_err();
        assert!(error.contains(said), "{sections}: {error}");
    }
}

#[test]
fn a_gateway_setting_that_cannot_work_is_named() {
    let share = |name: &str, path: &str| format!("[[share]]\nname = '{name}'\npath = '{path}'\nclients = ['*']\n");
    let plain = share("a", "/a");
    let sound = format!("[s3]\nlisten = '[::]:7480'\n{plain}protocols = ['NFS', 'smb']\n{}", share("b", "/b c/"));
    assert!(parse(&sound).unwrap().share[0].has_smb());
    for (sections, said) in [
        ("[s3]\nlisten = '7480'".to_owned(), "0.0.0.0:7480"),
        ("[s3]\numask = '777'".to_owned(), "000 to 077"),
        ("[s3]\nnew_buckets = 'scratch/../a'".to_owned(), "scratch/buckets"),
        ("[s3]\ndomain = 's3.example.org:443'".to_owned(), "without a port"),
        ("[gateways]\naddress = '10.0.0.9'".to_owned(), "eth0"),
        ("[gateways]\nhosts = ['10.0.0.9']\naddress = '10.0.0.9'\ninterface = 'e'".to_owned(), "unused address"),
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
        let error = parse(&sections).unwrap_err();
        assert!(error.contains(said), "{sections}: {error}");
    }
}

#[test]
fn the_settings_that_differ_from_the_defaults_are_listed() {
    let found = parse("[s3]\numask = '027'\n[[io_limit]]\noperations = 500").unwrap().differences();
    let mut keys: Vec<_> = found.iter().map(|it| (it.key.as_str(), it.default.as_str())).collect();
    keys.sort_unstable();
    assert_eq!(keys, [("io_limit", None), ("s3.umask", Some("022"))]);
}
