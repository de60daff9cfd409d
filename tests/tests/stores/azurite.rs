//! Azure Blob Storage, as Microsoft's emulator Azurite plays it.

use std::path::PathBuf;
use std::process::Command;

use forebay_tests::bench::peers::packages;

use super::*;

const VERSION: &str = "3.35.0";
/// [`SECRET`] in base64.
const ACCOUNT_KEY: &str = "aHVzaC1odXNo";

/// Installs Azurite beside the build's cache, and returns the program of its blob service.
fn install() -> PathBuf {
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_else(|| "/root".into())).join(".cache");
    let directory = std::env::var_os("XDG_CACHE_HOME").map_or_else(home, PathBuf::from).join("forebay/azurite");
    let program = directory.join("node_modules/.bin/azurite-blob");
    packages::install(&["curl"]).unwrap();
    if !program.exists() {
        if Command::new("npm").arg("--version").output().is_err() {
            packages::install(&["npm"]).unwrap();
        }
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix"]).arg(&directory);
        assert!(npm.arg(format!("azurite@{VERSION}")).status().unwrap().success());
    }
    program
}

/// Returns a shared access signature for everything in the account.
fn sign(node: &Node) -> String {
    let script = format!(
        "printf 'lab\\nrwdlac\\nb\\nsco\\n\\n2099-01-01T00:00:00Z\\n\\n\\n2019-12-12\\n' \
            | openssl dgst -sha256 -hmac {SECRET} -binary | base64"
    );
    let signature = shell(node, &script).trim().replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    format!("sv=2019-12-12&ss=b&srt=sco&sp=rwdlac&se=2099-01-01T00:00:00Z&sig={signature}")
}

#[test]
fn long_data_comes_back_from_azure() {
    let program = install();
    let at = start();
    let node = at.client(0);
    let server = Daemon::start(node, "azurite", move |node| {
        let flags = ["--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck", "--silent", "--blobHost"];
        let server = node.command(&program).args(flags).arg(node.address().to_string());
        Ok(server.env("AZURITE_ACCOUNTS", format!("lab:{ACCOUNT_KEY}")).current_dir("/tmp"))
    });
    let server = server.unwrap();
    server.wait_log("successfully listens", SOON).unwrap();
    let (endpoint, signature) = (format!("http://{}:10000/lab", node.address()), sign(node));
    shell(node, &format!("curl -sSf -X PUT -H 'Content-Length: 0' '{endpoint}/cold?restype=container&{signature}'"));

    let attach = |url: &str| format!("fs tier attach demo cold {url} --credentials {CREDENTIALS}");
    write_credentials(&at, &format!("AccountName=lab;AccountKey=d3Jvbmc=;BlobEndpoint={endpoint};"));
    fails(&at, &attach("az://cold/pre"), 3, "credentials");
    write_credentials(&at, &format!("AccountName=lab;AccountKey={ACCOUNT_KEY};BlobEndpoint={endpoint};"));
    fails(&at, &attach("az://warm"), 3, "az://warm does not exist");
    assert_all_works(&succeeds(&at, &attach("az://cold/pre")));
    write_data(&at, (1, 20), 20);
    succeeds(&at, "fs export demo /alice/data az://cold/pre/key/");
    succeeds(&at, "fs evict demo /alice/data");

    write_credentials(&at, &format!("sas_token = ?{signature}"));
    assert_all_works(&succeeds(&at, &format!("fs tier update demo cold --credentials {CREDENTIALS}")));
    verify(&at, "alice/data");
    succeeds(&at, "fs export demo /alice/data az://cold/pre/sas/");
    for prefix in ["key", "sas"] {
        succeeds(&at, &format!("fs import demo az://cold/pre/{prefix}/ /{prefix}"));
        verify(&at, prefix);
    }
}
