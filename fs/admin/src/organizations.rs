//! The organizations with their capacities and filesystems, for the command line, the API and the dashboard.

use forebay_types::FsId;
use forebay_wire::access::AccessPolicy;

use crate::replies::access::Organization;
use crate::status::{Filesystem, Status};

/// Describes the organizations of a policy, or only one. `status` has the usage, and may lack the newest filesystems.
pub fn list(policy: &AccessPolicy, status: &Status, only: Option<u32>) -> Vec<Organization> {
    let wanted = policy.organizations.iter().filter(|organization| only.is_none_or(|id| id == organization.id));
    let describe = |organization: &forebay_wire::access::Organization| {
        let own = || policy.filesystems.iter().filter(|fs| fs.ownership.organization == organization.id);
        let measured = |id: FsId| status.filesystems.iter().find(|fs| fs.id == id.0).cloned();
        let unmeasured = |id: FsId, name: &str| Filesystem { id: id.0, name: name.into(), ..Filesystem::default() };
        let filesystems: Vec<_> =
            own().map(|fs| measured(fs.id).unwrap_or_else(|| unmeasured(fs.id, &fs.name))).collect();
        let is_own = |tier: u32| own().any(|fs| fs.tiers.iter().any(|id| id.0 == tier));
        Organization {
            name: organization.name.clone(),
            capacity_bytes: organization.capacity_bytes,
            allocated_bytes: own().filter_map(|fs| fs.ownership.capacity_bytes).sum(),
            hot_bytes: filesystems.iter().map(|fs| Some(fs.usage?.hot_bytes)).sum(),
            filesystems,
            tiers: status.tiers.iter().filter(|tier| is_own(tier.id)).cloned().collect(),
        }
    };
    wanted.map(describe).collect()
}
