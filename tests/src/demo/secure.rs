//! The further steps of `tests/demo --secure`.

use super::screen::Screen;
use crate::cluster::{Cluster, KEY, MASTER_KEY, MOUNT};
use crate::error::LabError;
use crate::lab::{CONTROLLER, Lab};
use crate::node::User;

/// The organization of the job's filesystem.
pub const OWN: &str = "physics";
const OTHER: &str = "biology";
/// The node of the other organization.
pub const NODE: &str = "guest";

/// Hands out credentials and requires TLS.
pub fn enforce(cluster: &mut Cluster, screen: &Screen) -> Result<(), LabError> {
    cluster.secure()?;
    if cluster.ask(&["fs", "show", cluster.filesystem()])?["encrypted"] != true {
        return Err(LabError::Lab("has a filesystem that is not encrypted".to_owned()));
    }
    screen.note(&format!("The filesystem of organization {OWN} is encrypted, and every connection needs TLS."));
    Ok(())
}

/// Checks that no node has the cluster's keys, and that a node of another organization gets only its own filesystem.
pub fn check_nodes(lab: &Lab, cluster: &Cluster, screen: &Screen) -> Result<(), LabError> {
    screen.step("Let a node of a second organization try to mount the filesystem");
    for node in ["n1", "n2", CONTROLLER] {
        lab.node(node).shell(&User::root(), &format!("grep -q '^credential ' {KEY} && test ! -e {MASTER_KEY}"))?;
    }
    screen.note("The compute nodes and the stager have credentials, and no cluster key.");
    let node = lab.node(NODE);
    cluster.ask(&["org", "create", OTHER, "--capacity", "1GiB"])?;
    cluster.ask(&["fs", "create", OTHER, "--org", OTHER, "--capacity", "1GiB"])?;
    cluster.equip_with_credential(&node, "biology-nodes", &["--fs", OTHER])?;
    let refused = cluster.mount_command(&node, "").output()?;
    if refused.status.success() || !refused.stderr.contains("no export rule") {
        return Err(LabError::Lab(format!("did not refuse the node of {OTHER} by a rule: {}", refused.stderr)));
    }
    screen.note(refused.stderr.trim());
    let source = format!("{}/{OTHER}", cluster.addresses().join(","));
    node.shell(
        &User::root(),
        &format!("mount -t forebay {source} {MOUNT} -o key={KEY},log=/dev/null; umount {MOUNT}"),
    )?;
    screen.note(&format!("The same node mounts the filesystem of {OTHER}."));
    Ok(())
}
