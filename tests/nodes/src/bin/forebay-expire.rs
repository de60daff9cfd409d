//! `forebay-expire HOSTS KEY SESSION...` ends the sessions of crashed nodes, which the cluster does only after two hours.

use std::error::Error;
use std::path::Path;

use forebay_client::{ClientOptions, Cluster};
use forebay_net::ClusterKey;
use forebay_net::Role;
use forebay_types::SessionId;
use forebay_wire::cluster::ClusterRequest;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [hosts, key, sessions @ ..] = &arguments[..] else { return Err("usage: HOSTS KEY SESSION...".into()) };
    let (hosts, key) = (hosts.split(',').map(str::to_owned).collect(), ClusterKey::load(Path::new(key))?);
    let cluster = Cluster::new(hosts, key, Role::Client, "expire", ClientOptions::default());
    for session in sessions {
        cluster.ask(&ClusterRequest::CloseSession { session: SessionId(session.parse()?) }).await?;
    }
    Ok(())
}
