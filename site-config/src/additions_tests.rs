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
