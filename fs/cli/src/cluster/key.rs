//! `forebay cluster key`: the steps of a key rotation.
//!
//! Each step changes this machine's key file only. The administrator copies the file, so no key crosses the storage
//! network.

use clap::Subcommand;
use forebay_admin::events::Category;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::credential::List;
use forebay_admin::operations::cluster::key::{Status, check_promotion, check_retirement, some_of};
use forebay_admin::replies::cluster::Keys;
use forebay_net::KeyFile;
use forebay_program::message;
use serde_json::json;

use crate::output::{Output, join_lines, table};

#[derive(Subcommand)]
pub enum Command {
    Status(Status),
    /// Step 1: add a new key to the key file. Hosts accept it once they have a copy of the file.
    Add,
    /// Step 2: make a key of the key file the current one. Fails until every host accepts it.
    Promote {
        /// The key's fingerprint.
        fingerprint: String,
        /// Do not ask the hosts. Writes fail while a running host lacks the key.
        #[arg(long)]
        force: bool,
    },
    /// Step 3: remove a key from the key file. Fails while a host or a connection uses it.
    Retire {
        /// The key's fingerprint.
        fingerprint: String,
        /// Do not ask the hosts. Programs that have no other key lose access.
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (cluster, path) = (connection.cluster()?, connection.key_file()?);
    let mut file = KeyFile::open(&path)?;
    let (done, key) = match command {
        Command::Status(status) => {
            output.show(connection.perform(&status).await?, as_text);
            return Ok(());
        }
        Command::Add => ("added", file.add()?),
        Command::Promote { fingerprint, force } => {
            file.promote(&fingerprint)?;
            if !force {
                check_promotion(&cluster, &file, &fingerprint).await?;
            }
            ("promoted", fingerprint)
        }
        Command::Retire { fingerprint, force } => {
            file.retire(&fingerprint)?;
            if !force {
                check_retirement(&cluster, &file, &fingerprint).await?;
                warn_of_idle_credentials(connection).await?;
            }
            ("retired", fingerprint)
        }
    };
    file.save()?;
    let text = format!("{done} cluster key {key} in {}", path.display());
    connection.record(&cluster, Category::Cluster, &text).await;
    output.print(&json!({ "key_file": path.display().to_string(), "key": key, "keys": file.fingerprints() }), || {
        format!("{text}. Copy the file to every machine that has the key, then run 'forebay cluster key status'")
    });
    Ok(())
}

/// No host can know of a credential file that no program has used since the new key was added.
async fn warn_of_idle_credentials(connection: &Connection) -> anyhow::Result<()> {
    let credentials = connection.perform(&List { all: false }).await?;
    let names: Vec<&str> = credentials.iter().map(|credential| credential.name.as_str()).collect();
    if !names.is_empty() {
        message!(
            "a file of the credentials {} that was not used since 'cluster key add' needs this line: {}",
            some_of(&names),
            connection.cluster_key()?.host_line()
        );
    }
    Ok(())
}

fn as_text(Keys { keys, hosts, host_line }: &Keys) -> String {
    let mut rows = vec![["HOST", "KEY", "STATE", "CONNECTIONS", "FROM"].map(str::to_owned).to_vec()];
    let mut notes = Vec::new();
    for host in hosts {
        for key in host.keys.iter().flatten() {
            let state = if key.current { "current" } else { "accepted" }.to_owned();
            let (connections, peers) = (key.connections.to_string(), some_of(&key.peers));
            rows.push(vec![host.name.clone(), key.fingerprint.clone(), state, connections, peers]);
        }
        notes.extend(host.error.iter().map(|problem| format!("host {}: {problem}", host.name)));
    }
    notes.push(format!("The current key in this machine's file is {}.", keys[0].fingerprint));
    let verdict = |obstacle: &Option<String>| {
        obstacle.as_ref().map_or_else(|| "safe".to_owned(), |why| format!("not yet: {why}"))
    };
    for key in &keys[1..] {
        notes.push(format!("promote {}: {}", key.fingerprint, verdict(&key.promotion_obstacle)));
        notes.push(format!("retire {}: {}", key.fingerprint, verdict(&key.retirement_obstacle)));
    }
    notes.push(format!("A credential's file needs this line: {host_line}"));
    format!("{}\n\n{}", table(&rows), join_lines(&notes))
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
