//! `forebay-groups HOSTS KEY` prints the drives of each writable placement group, as a JSON list of lists.

use std::error::Error;
use std::path::Path;

use forebay_client::{ClientOptions, Cluster};
use forebay_net::{ClusterKey, Role};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [hosts, key] = &arguments[..] else { return Err("usage: HOSTS KEY".into()) };
    let (hosts, key) = (hosts.split(',').map(str::to_owned).collect(), ClusterKey::load(Path::new(key))?);
    let map = Cluster::new(hosts, key, Role::Client, "groups", ClientOptions::default()).current_map().await?;
    let writable = map.groups.iter().filter(|group| group.writable);
    let groups: Vec<Vec<_>> = writable.map(|group| group.drives.iter().map(|drive| drive.0).collect()).collect();
    println!("{groups:?}");
    Ok(())
}
