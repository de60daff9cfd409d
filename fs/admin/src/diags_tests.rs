use std::io::Read;

use super::*;
use crate::status::Tier;

#[test]
fn planted_secrets_stay_out_of_the_bundle() {
    let text = "schema = 1 # PLANTED\n[cluster]\nname = \"lab\"\n[storage]\nhosts = [\"127.0.0.1:7440\"]\n\
                filesystem = \"main\"\n[admin]\nwebhook = \"https://chat.example.org/hook/PLANTED\"\n";
    let site = SiteConfig::parse(text, std::path::Path::new("site.toml")).unwrap();
    let error = "GET https://me:PLAN/PLANTED@store.example.org/a?sig=PLANTED and http://b/?u=a@b&sig=PLANTED failed";
    let status = Status { tiers: vec![Tier { error: Some(error.into()), ..Tier::default() }], ..Status::default() };
    let mut bundle = Vec::new();
    let dir = tempfile::tempdir().unwrap();
    let log = format!(
        "mounted é\n{error}\nrefused: Authorization: PLANTED\n<AWSAccessKeyId>PLANTED\nsaw PLANTED0123456789abcdef here\n"
    );
    std::fs::write(dir.path().join("forebay-client.log"), log).unwrap();
    std::fs::write(dir.path().join("forebay-client-long.log"), "PLANTED ".repeat(1 << 18) + "\nlast line\n").unwrap();
    std::fs::write(dir.path().join("cluster.key"), "PLANTED").unwrap();
    std::os::unix::fs::symlink("cluster.key", dir.path().join("forebay-client-link.log")).unwrap();
    let (extra, logs) = (vec![("more.json", json!([error]))], logs::client_logs(dir.path()));
    let names = write(&mut bundle, &status, Ok(&site), extra, logs).unwrap();

    let mut archive = tar::Archive::new(zstd::Decoder::new(bundle.as_slice()).unwrap());
    let (mut all, mut files) = (String::new(), 0);
    for entry in archive.entries().unwrap() {
        entry.unwrap().read_to_string(&mut all).unwrap();
        files += 1;
    }
    assert_eq!((files, names.len()), (7, 7));
    assert!(!all.contains("PLAN"), "{all}");
    for kept in ["tier-unreachable", "store.example.org/a", "\"lab\"", "mounted é\n", "saw (hidden) here", "last line"]
    {
        assert!(all.contains(kept), "{kept} is missing in {all}");
    }
}
