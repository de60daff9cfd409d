//! A real Vault on a node, whose transit engine can hold the master key.

use std::process::Command;
use std::time::Duration;

use crate::paths::{self, SHARED};
use crate::{Daemon, Node};

const PACKAGE: &str = "vault=2.0.1";
const ROOT_TOKEN: &str = "dummy-root-token";

/// A running server.
pub struct Vault {
    /// Its process.
    pub server: Daemon,
    /// Defines the shell functions `vault`, and `set_up_vault`, which creates the key and the hosts' `$T/token`.
    pub functions: String,
    url: String,
}

impl Vault {
    /// Installs Vault beside the build's programs, and starts it.
    pub fn start(node: &Node) -> Self {
        let prefix = paths::build_dir().join("vault");
        if !prefix.join("bin/vault").exists() {
            let mut create = Command::new("micromamba");
            create.args(["create", "-q", "-y", "-c", "conda-forge", PACKAGE, "-p"]).arg(prefix);
            assert!(create.status().expect("micromamba is installed").success());
        }
        let (program, address) = (paths::inside("vault/bin/vault").expect("Vault is installed"), node.address());
        let url = format!("https://{address}:8200");
        let functions = format!(
            r#"
vault() {{ HOME=/tmp VAULT_ADDR={url} VAULT_CACERT={SHARED}/vault-ca.pem VAULT_TOKEN={ROOT_TOKEN} {} "$@"; }}
allow_hosts() {{ echo 'path "transit/+/forebay" {{ capabilities = ["update"] }}' | vault policy write hosts -; }}
set_up_vault() {{
    vault secrets enable transit; vault write -f transit/keys/forebay; allow_hosts
    vault token create -policy hosts -field token >$T/token
}}
"#,
            program.display()
        );
        let server = Daemon::start(node, "vault", move |node| {
            let flags = [
                "server",
                "-dev-tls",
                "-dev-no-store-token",
                "-dev-tls-cert-dir",
                SHARED,
                "-dev-root-token-id",
                ROOT_TOKEN,
            ];
            let own = [format!("-dev-listen-address={address}:8200"), format!("-dev-tls-san={address}")];
            Ok(node.command(&program).args(flags).args(own).env("HOME", "/tmp"))
        })
        .expect("Vault starts");
        server.wait_log("Root Token", Duration::from_secs(120)).expect("Vault is ready");
        Self { server, functions, url }
    }

    /// The lines of a master key file that uses the token in `$T/<token>`.
    pub fn master_key(&self, token: &str, trusts_certificate: bool) -> String {
        let authority = if trusts_certificate { format!("ca-file {SHARED}/vault-ca.pem\n") } else { String::new() };
        format!("transit {}/v1/transit/keys/forebay\ntoken-file {SHARED}/{token}\n{authority}", self.url)
    }
}
