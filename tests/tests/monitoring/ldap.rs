//! Signing in with the passwords of a real OpenLDAP.

use forebay_tests::{Daemon, Node, paths};
use serde_json::json;

use super::api::{SOON, call};
use super::organizations::{SITE, Shared};

/// Writes the server's files. Searches need the account `reader`.
const DIRECTORY: &str = r#"
cd /run/lab/shared; mkdir db; new='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
openssl $new -keyout ca.key -out ca.pem -subj /CN=lab; openssl $new -keyout other.key -out other.pem -subj /CN=other
openssl $new -keyout ldap.key -out ldap.crt -subj /CN=ldap -CA ca.pem -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1,DNS:localhost -addext basicConstraints=CA:FALSE
cat >slapd.conf <<END
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
moduleload /usr/lib/ldap/back_mdb.so
allow bind_anon_dn
TLSCertificateFile $PWD/ldap.crt
TLSCertificateKeyFile $PWD/ldap.key
database mdb
suffix dc=lab
directory $PWD/db
access to attrs=userPassword by * auth
access to * by dn.exact=uid=reader,dc=lab read by * none
END
{
    printf 'dn: dc=lab\nobjectClass: domain\ndc: lab\n\n'
    for user in reader ann ben cy JSmith; do
        printf 'dn: uid=%s,dc=lab\nobjectClass: account\nobjectClass: simpleSecurityObject\n' $user
        printf 'uid: %s\nuserPassword: hush-%s\n\n' $user $user
    done
    printf 'dn: cn=%s,dc=lab\nobjectClass: groupOfNames\ncn: %s\nmember: uid=%s,dc=lab\n\n' hpc hpc ann ours ours ben
    printf 'dn: cn=posix,dc=lab\nobjectClass: posixGroup\ncn: posix\ngidNumber: 9\nmemberUid: JSmith\n\n'
} | slapadd -f slapd.conf
printf 'hush-reader\r\n' | install -m 600 /dev/stdin password
"#;

fn settings(url: &str, authority: &str) -> String {
    format!(
        "[ldap]\nurl = '{url}'\nca_file = '{0}/{authority}'\nuser_base = 'dc=lab'\nbind_dn = 'uid=reader,dc=lab'\n\
         bind_password_file = '{0}/password'\n[[ldap_role]]\ngroup = 'cn=absent,dc=lab'\nrole = 'read-only'\n\
         [[ldap_role]]\ngroup = 'cn=hpc,dc=lab'\nrole = 'admin'\n\
         [[ldap_role]]\ngroup = 'cn=posix,dc=lab'\nrole = 'read-only'\n\
         [[ldap_role]]\ngroup = 'cn=ours,dc=lab'\nrole = 'org-admin'\norganization = 'ours'\n",
        paths::SHARED
    )
}

#[test]
fn only_the_right_password_of_a_mapped_user_gets_a_token() {
    paths::require("slapd", "slapd").unwrap();
    let at = Shared::start();
    at.0.lab.expect_logged(&["the directory has no group 'cn=absent", "the directory ldap* cannot be asked"]);
    at.run(DIRECTORY);
    let node = at.0.client(0);
    let slapd = Daemon::start(node, "slapd", |node: &Node| {
        let flags = ["-d", "stats", "-h", "ldap://127.0.0.1 ldaps://127.0.0.1", "-f", "/run/lab/shared/slapd.conf"];
        Ok(node.command("/usr/sbin/slapd").args(flags))
    })
    .unwrap();
    slapd.wait_log("slapd starting", SOON).unwrap();
    at.run("within 60 bash -c ': </dev/tcp/127.0.0.1/636'");
    let login = |base: &str, user: &str, password: &str| {
        call(node, "", "POST", &format!("{base}login"), &json!({ "user": user, "password": password }).to_string())
    };

    for (name, url) in [("tls", "ldaps://127.0.0.1"), ("starttls", "ldap://127.0.0.1")] {
        let (_daemon, base) = at.serve(name, &settings(url, "other.pem"));
        let (status, refusal) = login(&base, "ann", "hush-ann");
        assert!(status == 503 && refusal.to_string().contains("certificate"), "{refusal}");
    }
    at.run("cd $T; openssl s_server -www -accept 127.0.0.1:637 -cert ca.pem -key ca.key </dev/null &>/dev/null &");
    at.run("within 60 bash -c ': </dev/tcp/127.0.0.1/637'");
    let (_daemon, base) = at.serve("self-signed", &settings("ldaps://127.0.0.1:637", "ca.pem"));
    let refusal = login(&base, "ann", "hush-ann").1.to_string();
    assert!(refusal.contains("basicConstraints=CA:FALSE"), "{refusal}");
    assert!(!slapd.log_text().contains("BIND"), "a password was sent to a server that is not trusted");
    let (_daemon, base) = at.serve("trusting", &settings("ldaps://127.0.0.1:1 ldap://127.0.0.1", "ca.pem"));
    assert_eq!(login(&base, "jsmith", "hush-JSmith").1["role"], "read-only");
    assert_eq!(login(&base, "ann", "hush-ann").0, 200);

    let (daemon, base) = at.serve("main", &settings("ldaps://127.0.0.1", "ca.pem"));
    at.run(&format!(
        "check() {{ forebay --site {SITE} admin check-user $1; }}
         says '^cn=absent,dc=lab does not exist' check Ann; says '^role: org-admin of ours' check ben
         refused 'has no role' check cy; refused 'below dc=lab: 0' check 'a*'"
    ));
    let (page, token) = (base.trim_suffix("api/v1/"), at.token("wall --role read-only --org ours"));
    let revoke = ["forebay", "--site", SITE, "admin", "token", "revoke", "wall"];
    super::dashboard::browse(node, &[&["scenes.py", "directory", page, &token][..], &revoke].concat());
    let status_of = |token: &str, method: &str, path: &str| call(node, token, method, &format!("{base}{path}"), "").0;
    let [ann, ben] = [" Ann", "ben"].map(|user| login(&base, user, &format!("hush-{}", user.trim().to_lowercase())).1);
    assert_eq!((&ann["role"], &ben["organization"]), (&"admin".into(), &"ours".into()), "{ann} {ben}");
    let [ann, ben] = [&ann, &ben].map(|reply| reply["token"].as_str().unwrap());
    assert_eq!([ann, ben].map(|token| status_of(token, "GET", "status")), [200, 403]);
    assert_eq!(
        ["GET", "DELETE", "GET"].map(|it| status_of(ben, it, if it == "GET" { "groups" } else { "login" })),
        [200, 200, 401]
    );
    for (user, password) in [("ann", "wrong"), ("ann", ""), ("*", "hush-ann"), ("a*", "hush-ann"), ("cy", "wrong")] {
        assert_eq!(login(&base, user, password).0, 401, "{user} {password}");
    }
    assert_eq!(login(&base, "cy", "hush-cy").0, 403);
    assert_eq!([(); 6].map(|()| login(&base, "ben", "wrong").0), [401, 401, 401, 401, 401, 429]);
    assert_eq!(login(&base, "ben", "hush-ben").0, 429);

    slapd.kill().unwrap();
    assert_eq!(login(&base, "ann", "hush-ann").0, 503);
    assert_eq!([ann, &at.token("local --role read-only")].map(|token| status_of(token, "GET", "status")), [200, 200]);
    let events = at.run("fb events --category access");
    assert!(events.contains("ldap:ann") && events.contains("refused a sign-in"), "{events}");
    assert!(!(events + &daemon.log_text()).contains("hush"));
}

/// Starts Samba as a domain controller. Ann is in `HPC` only through the group `staff`.
const DOMAIN: &str = r#"
cd /run/lab/shared; new='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
openssl $new -keyout ca.key -out ca.pem -subj /CN=lab
openssl $new -keyout ldap.key -out ldap.crt -subj /CN=dc -CA ca.pem -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
mkdir -p /run/samba /run/dc; conf=/run/dc/etc/smb.conf; : >empty.conf
samba-tool domain provision -s empty.conf --targetdir /run/dc --realm LAB.TEST --domain LAB --adminpass Hush-admin1 --host-name dc \
    --dns-backend NONE --option 'server services = ldap' --option 'interfaces = 127.0.0.1' --option 'bind interfaces only = yes' \
    --option "tls keyfile = $PWD/ldap.key" --option "tls certfile = $PWD/ldap.crt" --option "tls cafile = $PWD/ca.pem" \
    --option 'log file = /run/dc/log' --option 'vfs objects = acl_xattr xattr_tdb' --option 'xattr_tdb:file = /run/dc/xattr.tdb' &>provision.txt ||
    fail "$(tail provision.txt)"
tool() { samba-tool "$@" -s $conf -H /run/dc/private/sam.ldb >/dev/null; }
for user in reader Ann ben cy; do tool user create $user Hush-${user,,}-1; done
tool group add HPC; tool group add staff; tool group addmembers HPC staff,cy; tool group addmembers staff Ann; tool user disable cy
echo Hush-reader-1 | install -m 600 /dev/stdin password
samba -D -s $conf </dev/null &>/dev/null; within 60 bash -c ': </dev/tcp/127.0.0.1/636'
"#;

#[test]
fn long_the_recipe_for_active_directory_works_with_a_domain_controller() {
    let at = Shared::start();
    at.run(DOMAIN);
    let manual = std::fs::read_to_string(paths::workspace().join("docs/reference/api.md")).unwrap();
    let recipe = manual.split("```").find(|block| block.contains("sAMAccountName")).unwrap().trim_start_matches("toml");
    let recipe = recipe.replace("dc1.example.org ldaps://dc2.example.org", "127.0.0.1:1 ldaps://127.0.0.1");
    let recipe =
        recipe.replace("dc=example,dc=org", "dc=lab,dc=test").replace("forebay@example.org", "reader@lab.test");
    let recipe = recipe.replace("/etc/forebay/ad-", &format!("{}/", paths::SHARED));
    at.0.lab.expect_logged(&["the directory ldap* cannot be asked"]);
    let (_daemon, base) = at.serve("main", &recipe);
    let login = |user: &str, password: &str| {
        let body = json!({ "user": user, "password": password }).to_string();
        call(at.0.client(0), "", "POST", &format!("{base}login"), &body)
    };
    let (status, reply) = login("ann", "Hush-ann-1");
    assert_eq!((status, &reply["role"]), (200, &"admin".into()), "{reply}");
    assert_eq!([login("ann", "wrong").0, login("ben", "Hush-ben-1").0, login("cy", "Hush-cy-1").0], [401, 403, 401]);
}
