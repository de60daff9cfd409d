//! Decides which credentials may make an administrative change, and whose event it is.
//!
//! A host's policy can be out of date, and names can be reused. So this part of the decision is made here, with the
//! state that the change applies to. No match that decides has a wildcard arm.

use forebay_types::{Errno, FsId};
use forebay_wire::access::{AccessChange, Credential, CredentialRole, Denial, ROOT, S3Change};
use forebay_wire::cluster::{AdminRequest, ClusterError};
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use forebay_wire::snapshot::SnapshotAdmin;

use crate::cluster::{Caller, Cluster};

/// What a change is about.
enum Subject {
    /// Something that only the cluster key may change. The organization, if there is one, sees the event.
    Cluster(Option<u32>),
    /// Something that the administrators of its organization may change; `None` if it does not exist.
    Organization(Option<u32>),
    /// A user's keys, which the organization's stagers set.
    UserKeys(Option<u32>),
}

/// Names what a request is about, for a refusal.
fn object_of(request: &AdminRequest) -> String {
    use AccessChange as C;
    let named = |what: &str, name: &str| format!("{what} '{}'", name.escape_debug());
    let change = match request {
        AdminRequest::CreateOwnedFs(_) => return "the organization or the group of the new filesystem".into(),
        AdminRequest::UpdateFs { name, .. } => return named("filesystem", name),
        AdminRequest::Access(change) => change,
        _ => return "this filesystem or snapshot".into(),
    };
    match change {
        C::CreateCredential { .. } => "the organization or a filesystem of the new credential".into(),
        C::RevokeCredential { name } => named("credential", name),
        C::AddRule { owner, .. } | C::RemoveRule { owner, .. } => owner.to_string(),
        C::UpdateGroup { name, .. } | C::DeleteGroup { name } => named("group", name),
        C::SetCapacity { fs, .. } | C::SetDedup { fs, .. } => named("filesystem", fs),
        C::SetUserKeys { tier, .. } => tier.to_string(),
        C::S3(change) => match &**change {
            S3Change::AddBucket(bucket) | S3Change::AddBucketWithModes(bucket, _) => named("filesystem", &bucket.fs),
            S3Change::RemoveBucket { name } => named("bucket", name),
            S3Change::CreateKey { .. } => "the organization of the new key".into(),
            S3Change::RevokeKey { id } | S3Change::ReinstateKey { id } => named("S3 key", id),
        },
        _ => "the organization that it names".into(),
    }
}

impl Cluster {
    fn credential_of(&self, caller: Caller) -> Option<&Credential> {
        let Caller::Credential(id) = caller else { return None };
        self.access.credentials.get(&id)
    }

    /// The organization of a caller. That of the cluster key is root.
    pub(crate) fn organization_of(&self, caller: Caller) -> u32 {
        self.credential_of(caller).map_or(ROOT, |credential| credential.organization)
    }

    fn owner(&self, fs: FsId) -> Option<u32> {
        self.map.filesystems.iter().any(|entry| entry.id == fs).then(|| self.access.ownership(fs).organization)
    }

    pub(super) fn owner_by_name(&self, name: &str) -> Option<u32> {
        self.owner(self.map.filesystems.iter().find(|entry| entry.given_name() == name)?.id)
    }

    fn subject(&self, request: &AdminRequest, own: u32) -> Subject {
        use AdminRequest as A;
        use SnapshotAdmin as S;
        match request {
            A::CreateOwnedFs(new) => Subject::Organization(self.access.owner_of_new(new, own).ok().map(|it| it.0)),
            A::UpdateFs { name, .. } => Subject::Organization(self.owner_by_name(name)),
            A::DeleteFs { fs, .. } | A::Snapshot(S::Create { fs, .. } | S::RemoveSchedule { fs, .. }) => {
                Subject::Organization(self.owner(*fs))
            }
            A::Snapshot(S::SetSchedule(schedule)) => Subject::Organization(self.owner(schedule.fs)),
            A::Snapshot(S::Delete { id, .. } | S::Restore { id } | S::Clone { id, .. }) => {
                Subject::Organization(self.snapshots.entries.get(id).and_then(|snapshot| self.owner(snapshot.fs)))
            }
            A::Access(change) => self.subject_of_change(change, own),
            A::AttachTier(tier) | A::ReattachTier { tier, .. } => Subject::Cluster(self.owner_by_name(&tier.fs)),
            A::AttachStore { fs, .. } | A::UpdateTier { fs, .. } | A::DetachTier { fs, .. } => {
                Subject::Cluster(self.owner_by_name(fs))
            }
            A::CreateFs { .. }
            | A::AddHost(_)
            | A::DrainHost { .. }
            | A::RemoveHost { .. }
            | A::Configure(_)
            | A::SetRack { .. }
            | A::SetGeometry(_)
            | A::SetPaused(_)
            | A::AddDrives { .. }
            | A::AddWarmDrives { .. }
            | A::DrainDrive { .. }
            | A::RemoveDrive { .. }
            | A::FinishUpgrade(_)
            | A::SetAddresses(_) => Subject::Cluster(None),
        }
    }

    fn subject_of_change(&self, change: &AccessChange, own: u32) -> Subject {
        use AccessChange as C;
        let access = &self.access;
        match change {
            C::CreateCredential { organization, filesystems, .. } => {
                let its = self.organization_of_credential(organization.as_deref(), filesystems, own).ok();
                Subject::Organization(its.filter(|_| filesystems.iter().all(|fs| self.owner_by_name(fs) == its)))
            }
            C::RevokeCredential { name } => Subject::Organization(access.named(name).ok().map(|it| it.organization)),
            C::AddRule { owner, .. } | C::RemoveRule { owner, .. } => {
                Subject::Organization(self.rule_list(owner).ok().map(|list| access.organization_of_list(list)))
            }
            C::CreateGroup { organization, .. } => {
                Subject::Organization(access.organization_or(organization.as_deref(), own).ok())
            }
            C::UpdateGroup { name, .. } | C::DeleteGroup { name } => {
                Subject::Organization(access.group(name).ok().map(|group| group.organization))
            }
            C::SetCapacity { fs, .. } | C::SetDedup { fs, .. } => Subject::Organization(self.owner_by_name(fs)),
            C::S3(change) => Subject::Organization(self.owner_of_s3_change(change, own)),
            C::SetUserKeys { tier, .. } => {
                Subject::UserKeys(self.map.tiers.iter().find(|it| it.id == *tier).and_then(|it| self.owner(it.fs)))
            }
            C::SetOrganization { name, .. } => Subject::Cluster(access.organization_or(Some(name), ROOT).ok()),
            C::Rewrap { fs, .. } => Subject::Cluster(self.owner_by_name(fs)),
            C::AddKey { fs, .. } => Subject::Cluster(self.owner(*fs)),
            C::SetMode { .. } | C::DeleteOrganization { .. } => Subject::Cluster(None),
        }
    }

    /// Fails unless the caller may make a change. Returns the organization that sees its event.
    pub(crate) fn need_rights(&self, caller: Caller, request: &AdminRequest) -> Result<u32, ClusterError> {
        let (organization, role) = match self.subject(request, self.organization_of(caller)) {
            Subject::Cluster(organization) => (organization, None),
            Subject::Organization(organization) => (organization, Some(CredentialRole::OrgAdmin)),
            Subject::UserKeys(organization) => (organization, Some(CredentialRole::Stager)),
        };
        let Caller::Credential(id) = caller else { return Ok(organization.unwrap_or(ROOT)) };
        self.access.need_valid(id)?;
        let credential = &self.access.credentials[&id];
        let who = format!("{} credential '{}'", credential.role.word(), credential.name);
        let reason = if role != Some(credential.role) {
            format!("{who} may not make this change: that needs an administrator with the cluster key")
        } else if organization != Some(credential.organization) {
            // The reason does not tell whether the object exists.
            format!("{who} may change only what its own organization has, and {} is not that", object_of(request))
        } else {
            return Ok(credential.organization);
        };
        Err(ClusterError::Denied(Denial { errno: Errno::NotPermitted, reason }))
    }

    /// Makes an event's actor the verified credential. The name that the caller claims moves into the text.
    pub(crate) fn sign(&self, caller: Caller, body: EventBody) -> EventBody {
        let Some(credential) = self.credential_of(caller) else { return body };
        let text = format!("{} (for {})", body.text, body.actor);
        EventBody { actor: format!("credential {}", credential.name), text, ..body }
    }

    /// Returns a host's event about a principal, and the organization that sees it.
    pub(crate) fn audit_event(&self, credential: Option<u32>, fs: Option<FsId>, text: String) -> (EventBody, u32) {
        let caller = credential.map_or(Caller::KeyHolder, Caller::Credential);
        let actor = self.credential_of(caller).map_or("cluster key".into(), |it| format!("credential {}", it.name));
        let organization = fs.and_then(|fs| self.owner(fs)).unwrap_or(self.organization_of(caller));
        (EventBody { category: EventCategory::Access, severity: EventSeverity::Info, actor, text }, organization)
    }
}
