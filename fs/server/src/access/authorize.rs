//! Decides whether a credential may send a request. It reads no store.
//!
//! No match here has a wildcard arm, so a new request does not compile until it has a decision.

use std::net::IpAddr;

use forebay_types::{Errno, Extent, FsId, Location, Owner, SessionId, StripeId, TierId, frozen};
use forebay_wire::access::{
    AccessChange, AccessPolicy, Credential, CredentialRole, Denial, ExportRule, FsAccess, MountRule, site_tier,
};
use forebay_wire::chunk::ChunkRequest;
use forebay_wire::cluster::{AdminRequest, ClusterRequest};
use forebay_wire::lease::LeaseRequest;
use forebay_wire::lock::LockRequest;
use forebay_wire::map::FsEntry;
use forebay_wire::meta::dedup::{DedupOp, DedupRead};
use forebay_wire::meta::{FsckRead, MetaCall, MetaRequest, MutateOp, QuotaChange, ReadOp, SnapshotRead};
use forebay_wire::snapshot::SnapshotNote;
use forebay_wire::tier::{TaskSpec, TierRequest, WarmStep};
use forebay_wire::xattr;

/// A request of any service that credentials may use. They cannot use that of Raft.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request<'a> {
    Cluster(&'a ClusterRequest),
    Meta(&'a MetaRequest),
    Chunk(&'a ChunkRequest),
    Tier(&'a TierRequest),
    Lease(&'a LeaseRequest),
    Lock(&'a LockRequest),
}

/// A verified credential at an address, with the policy that applies.
pub(crate) struct Principal<'a> {
    pub policy: &'a AccessPolicy,
    pub credential: &'a Credential,
    address: IpAddr,
}

/// A filesystem that is exported to a principal.
#[derive(Clone, Copy)]
pub(crate) struct Export<'a> {
    pub fs: &'a FsAccess,
    rule: &'a ExportRule,
    /// Whether it has a stager's rights. A rule for all credentials gives a stager only those of a node.
    pub is_stager: bool,
}

type Verdict = Result<(), Denial>;

/// What the administrator of an organization has in each of its filesystems.
static FULL_ACCESS: ExportRule = ExportRule {
    id: 0,
    credential: None,
    network: None,
    read_only: false,
    path: None,
    users: Vec::new(),
    groups: Vec::new(),
    root_squash: false,
};

/// Fails unless the principal may send the request.
pub(crate) fn authorize(who: &Principal<'_>, request: Request<'_>) -> Verdict {
    match request {
        Request::Cluster(request) => who.cluster(request),
        Request::Meta(request) => who.meta(&request.call),
        Request::Chunk(request) => who.chunk(request),
        Request::Tier(request) => who.tier(request),
        Request::Lease(request) => who.lease(request),
        Request::Lock(request) => who.own(request.session).and(who.readable(request.fs).map(drop)),
    }
}

impl<'a> Principal<'a> {
    pub fn of(policy: &'a AccessPolicy, id: u32, address: IpAddr) -> Result<Self, Denial> {
        let revoked = || Denial {
            errno: Errno::Access,
            reason: "this credential has been revoked: ask an administrator for a new one".into(),
        };
        let credential = policy.credential(id).filter(|found| found.revoked_s.is_none()).ok_or_else(revoked)?;
        Ok(Self { policy, credential, address: address.to_canonical() })
    }

    pub fn is_admin(&self) -> bool {
        self.credential.role == CredentialRole::OrgAdmin
    }

    fn admin(&self, what: &str) -> Verdict {
        if self.is_admin() { Ok(()) } else { self.never(what) }
    }

    fn admin_of(&self, fs: FsId, what: &str) -> Verdict {
        self.admin(what).and_then(|()| self.readable(fs).map(drop))
    }

    fn export(&self, fs: &'a FsAccess) -> Option<Export<'a>> {
        if fs.ownership.organization != self.credential.organization {
            return None;
        }
        if self.is_admin() {
            return Some(Export { fs, rule: &FULL_ACCESS, is_stager: true });
        }
        let rule = self.policy.rules_of(fs).find(|rule| {
            rule.credential.is_none_or(|id| id == self.credential.id)
                && rule.network.is_none_or(|network| network.contains(self.address))
        })?;
        let is_stager = self.credential.role == CredentialRole::Stager && rule.credential.is_some();
        Some(Export { fs, rule, is_stager })
    }

    /// The filesystems that it may read.
    pub fn exports(&self) -> impl Iterator<Item = Export<'a>> {
        self.policy.filesystems.iter().filter_map(|fs| self.export(fs))
    }

    /// The reason does not tell whether the filesystem exists.
    fn not_exported(&self, what: &str) -> Denial {
        let reason = format!(
            "no export rule gives credential '{}' at {} access to {what}: an administrator can add one with 'forebay \
             fs access add'",
            self.credential.name, self.address
        );
        Denial { errno: Errno::Access, reason }
    }

    fn never<T>(&self, what: &str) -> Result<T, Denial> {
        let (name, role) = (&self.credential.name, self.credential.role.word());
        let reason =
            format!("{role} credential '{name}' may not {what}: that needs an administrator with the cluster key");
        Err(Denial { errno: Errno::NotPermitted, reason })
    }

    /// A snapshot counts as its filesystem.
    pub fn readable(&self, id: FsId) -> Result<Export<'a>, Denial> {
        match self.policy.live_filesystem(id) {
            id if id.is_snapshot() => {
                Err(Denial { errno: Errno::Stale, reason: "the snapshot has been deleted".into() })
            }
            id => {
                let export = self.policy.filesystem(id).and_then(|fs| self.export(fs));
                export.ok_or_else(|| self.not_exported(&id.to_string()))
            }
        }
    }

    fn named(&self, name: &str) -> Result<Export<'a>, Denial> {
        // The deletion of a filesystem mounts it under another name.
        let given = name.strip_suffix(FsEntry::DELETING_SUFFIX).filter(|_| self.is_admin()).unwrap_or(name);
        let export = self.exports().find(|export| export.fs.name == given);
        export.ok_or_else(|| self.not_exported(&format!("filesystem '{}'", name.escape_debug())))
    }

    /// What its mount of a filesystem must enforce.
    pub fn mount_rule(&self, name: &str) -> Result<MountRule, Denial> {
        let export = self.named(name)?;
        let is_demoted = self.credential.role == CredentialRole::Stager && !export.is_stager;
        let role = if is_demoted { CredentialRole::Node } else { self.credential.role };
        Ok(MountRule { role, rule: export.rule.clone() })
    }

    fn writable(&self, id: FsId) -> Result<Export<'a>, Denial> {
        let export @ Export { fs, rule, .. } = self.readable(id)?;
        let reason = match rule.read_only {
            false if !id.is_snapshot() => return Ok(export),
            false => "a snapshot is read-only".into(),
            true => format!(
                "export rule {} of filesystem '{}' is read-only: an administrator can change that with 'forebay fs access'",
                rule.id, fs.name
            ),
        };
        Err(Denial { errno: Errno::ReadOnly, reason })
    }

    /// Fails unless it is the stager of one of `exports`.
    fn stager(&self, mut exports: impl Iterator<Item = Export<'a>>, what: &str) -> Result<Export<'a>, Denial> {
        if self.is_admin() {
            return exports.next().ok_or_else(|| self.not_exported("that filesystem or tier"));
        }
        if self.credential.role != CredentialRole::Stager {
            return self.never(what);
        }
        exports.find(|export| export.is_stager && !export.rule.read_only).ok_or_else(|| Denial {
            errno: Errno::Access,
            reason: format!(
                "stager credential '{}' may {what} only through a writable export rule that names it: an administrator \
                 can add one with 'forebay fs access add'",
                self.credential.name
            ),
        })
    }

    fn stager_of(&self, fs: FsId, what: &str) -> Result<Export<'a>, Denial> {
        self.stager([self.readable(fs)?].into_iter(), what)
    }

    fn stager_of_tier(&self, fs: Option<FsId>, tier: TierId) -> Verdict {
        let has_it =
            |export: &Export<'_>| export.fs.tiers.contains(&site_tier(tier)) && fs.is_none_or(|fs| fs == export.fs.id);
        self.stager(self.exports().filter(has_it), "use a cold tier").map(drop)
    }

    fn own(&self, session: SessionId) -> Verdict {
        if session.credential() == self.credential.id { Ok(()) } else { self.never("use another credential's session") }
    }

    fn cluster(&self, request: &ClusterRequest) -> Verdict {
        use ClusterRequest as C;
        match request {
            // The replies lose what belongs to other filesystems.
            C::Identify | C::GetMap { .. } | C::CurrentMap | C::Status | C::Level { .. } | C::HostLevel => Ok(()),
            C::Details | C::Space | C::WarmSpace => Ok(()),
            C::Snapshots { fs } => fs.map_or(Ok(()), |fs| self.readable(fs).map(drop)),
            // The reply says that its organization has no such filesystem.
            C::MountRule { .. } if self.is_admin() => Ok(()),
            C::OpenSession { fs, .. } | C::MountRule { fs } => self.named(fs).map(drop),
            C::RenewSession { session }
            | C::CloseSession { session }
            | C::KeepSession { session }
            | C::ReportLoss { session, .. } => self.own(*session),
            C::GrantSpace(request) if self.exports().any(|export| !export.rule.read_only) => self.own(request.session),
            C::GrantSpace(_) => Err(Denial { errno: Errno::ReadOnly, ..self.not_exported("a writable filesystem") }),
            // The other host authorizes the enclosed request.
            C::Relay { .. } => Ok(()),
            C::ReportActivity(rows) => rows.iter().try_for_each(|row| self.named(&row.filesystem).map(drop)),
            // The ids of rows are random, so only those who may report or read the rows have them.
            C::ReportDeduplicated(_) | C::Deduplicated(_) | C::ReportWaits(_) | C::Waits(_) => Ok(()),
            C::DataKeys { fs, .. } => self.readable(*fs).map(drop),
            C::Activity(_) | C::RecordEvent { .. } | C::AccessPolicy { .. } if self.is_admin() => Ok(()),
            C::AccessPolicy { .. } => self.stager(self.exports(), "inspect the cluster").map(drop),
            C::Activity(_) => self.stager(self.exports(), "read the I/O of jobs").map(drop),
            C::Mounts(fs) => self.stager_of(*fs, "list mounts").map(drop),
            C::RecordEvent { .. } => self.stager(self.exports(), "record events").map(drop),
            C::SnapshotNote(SnapshotNote::Hold { id, .. } | SnapshotNote::Release { id, .. }) => {
                self.stager_of(*id, "hold snapshots").map(drop)
            }
            C::TierCredentials { .. } | C::StoreSettings { .. } => self.never("read the secrets of a cold tier"),
            C::Admin { request, .. } | C::AdminAs { request, .. } => self.change(request),
            // The cluster group returns only the buckets and keys of its organization.
            C::BucketModes if self.credential.role == CredentialRole::Gateway => Ok(()),
            C::S3Catalog { secrets: false, .. } | C::BucketModes => self.admin("list buckets and S3 keys"),
            C::S3Catalog { secrets: true, .. } if self.credential.role == CredentialRole::Gateway => Ok(()),
            C::S3Catalog { secrets: true, .. } => {
                let (name, role) = (&self.credential.name, self.credential.role.word());
                let reason = format!(
                    "{role} credential '{name}' may not fetch the secrets of S3 keys: an administrator can create one \
                     that may with 'forebay credential create --role gateway'"
                );
                Err(Denial { errno: Errno::NotPermitted, reason })
            }
            // The cluster group returns only the events of its organization.
            C::Events(_) | C::ApplyAccess(_) => self.admin("inspect the cluster"),
            C::HostStats | C::HostReport | C::KeyStatus => self.never("inspect the cluster"),
            C::SnapshotNote(
                SnapshotNote::Taken { .. }
                | SnapshotNote::Failed { .. }
                | SnapshotNote::Dropped { .. }
                | SnapshotNote::Copied { .. },
            )
            | C::Form { .. }
            | C::Join { .. }
            | C::Heartbeat(_)
            | C::ReportReserved(_)
            | C::Relayed { .. }
            | C::Scrub { .. }
            | C::FullScrub
            | C::PrepareLevel(_)
            | C::PrepareDrive { .. }
            | C::Redirect { .. }
            | C::Recover(_)
            | C::TryKey(_)
            | C::Audit { .. } => self.never("manage storage hosts"),
        }
    }

    /// Decides on the kind of a change. The cluster group checks that its object is in the caller's organization.
    fn change(&self, request: &AdminRequest) -> Verdict {
        use AccessChange as C;
        use AdminRequest as A;
        match request {
            A::Access(C::SetUserKeys { tier, .. }) => self.stager_of_tier(None, *tier),
            A::CreateOwnedFs(_)
            | A::UpdateFs { .. }
            | A::DeleteFs { .. }
            | A::Snapshot(_)
            | A::Access(
                C::CreateCredential { .. }
                | C::RevokeCredential { .. }
                | C::AddRule { .. }
                | C::RemoveRule { .. }
                | C::CreateGroup { .. }
                | C::UpdateGroup { .. }
                | C::DeleteGroup { .. }
                | C::SetCapacity { .. }
                | C::SetDedup { .. }
                | C::S3(_),
            ) => self.admin("change the cluster"),
            A::AttachTier(_)
            | A::ReattachTier { .. }
            | A::AttachStore { .. }
            | A::UpdateTier { .. }
            | A::DetachTier { .. } => self.never("attach or change a cold tier"),
            A::Access(
                C::SetMode { .. }
                | C::SetOrganization { .. }
                | C::DeleteOrganization { .. }
                | C::Rewrap { .. }
                | C::AddKey { .. },
            )
            | A::CreateFs { .. }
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
            | A::SetAddresses(_) => self.never("change the cluster"),
        }
    }

    fn chunk(&self, request: &ChunkRequest) -> Verdict {
        let put = |stripe: StripeId| self.writable(FsId(stripe.tag())).map(drop);
        let get = |stripe: StripeId| {
            let tag = stripe.tag();
            // The first test is the common case, and needs no walk over all filesystems.
            let is_own = self.policy.filesystem(FsId(tag)).is_some_and(|fs| self.export(fs).is_some());
            match is_own || self.exports().any(|export| export.fs.read_set.contains(&tag)) {
                true => Ok(()),
                false => Err(self.not_exported(&stripe.to_string())),
            }
        };
        match request {
            ChunkRequest::Get(_) | ChunkRequest::GetChecked(_) | ChunkRequest::GetBatch(_) => {
                request.gets().iter().try_for_each(|it| get(it.stripe))
            }
            ChunkRequest::Put(chunk) => put(chunk.stripe),
            ChunkRequest::PutBatch { chunks, spare: false } => chunks.iter().try_for_each(|chunk| put(chunk.stripe)),
            ChunkRequest::PutSpare(_) | ChunkRequest::PutBatch { spare: true, .. } => self.never("use spare space"),
            ChunkRequest::Delete { .. } | ChunkRequest::List { .. } | ChunkRequest::Stats => {
                self.never("manage drives")
            }
        }
    }

    fn meta(&self, call: &MetaCall) -> Verdict {
        match call {
            MetaCall::Read { fs, session, op, .. } => self.read(*fs, *session, op),
            MetaCall::Mutate(mutation) => self.own(mutation.id.session).and(self.mutate(mutation.fs, &mutation.op)),
            MetaCall::Peer(_) | MetaCall::Stripes(_) => self.never("act as a storage host"),
        }
    }

    fn read(&self, fs: FsId, session: SessionId, op: &ReadOp) -> Verdict {
        use ReadOp as R;
        let (writes, uses_session) = match op {
            R::Lookup { .. }
            | R::GetAttr { .. }
            | R::GetAttrs { .. }
            | R::Permissions { .. }
            | R::ReadDir { .. }
            | R::ReadPart { .. }
            | R::ReadSorted { .. }
            | R::ListSubtrees { .. }
            | R::Layout { .. }
            | R::PartAttr { .. }
            | R::ReadLink { .. }
            | R::GetXattr { .. }
            | R::ListXattr { .. }
            | R::Extents { .. }
            | R::Class { .. }
            | R::Charge { .. }
            | R::Statfs
            | R::Quotas { .. }
            | R::OwnerUsage { .. }
            | R::QuotaDir { .. }
            | R::Owners { .. }
            | R::FrozenInodes { .. }
            | R::FrozenLookup { .. } => (false, false),
            R::Close { .. }
            | R::CloseAll { .. }
            | R::CheckUse { .. }
            | R::OpenNext { .. }
            | R::Fsck(FsckRead::FreesSpace) => (false, true),
            R::Dedup(read) => (matches!(read, DedupRead::Find(_)), false),
            R::Open { write, .. } => (*write, true),
            R::Register { exclusive, .. } => (!exclusive.is_empty(), true),
            R::Exclusive { .. }
            | R::WriteLease { .. }
            | R::Delegate { .. }
            | R::Adopt { .. }
            | R::Acquire { .. }
            | R::DelegateSubtrees { .. }
            | R::Split { .. }
            | R::GrantQuota { .. } => (true, true),
            R::Fsck(FsckRead::ColdFiles { .. } | FsckRead::ObjectUses { .. })
            | R::Snapshot(SnapshotRead::Space { .. } | SnapshotRead::Ids)
                if self.is_admin() =>
            {
                (false, false)
            }
            R::Fsck(FsckRead::Writers { .. }) => (false, false),
            R::Fsck(FsckRead::FileUse { .. }) if self.stager_of(fs, "scan").is_ok() => (false, false),
            R::Snapshot(SnapshotRead::Unsent { .. }) if self.stager_of(fs, "scan").is_ok() => (false, false),
            R::Fsck(_) | R::Snapshot(_) => return self.never("scan a filesystem's inodes"),
            R::Above { .. } | R::Movable { .. } => return self.never("act as a storage host"),
        };
        // A read of a snapshot, of a capacity or of the deduplication index names no session.
        let needs_none = fs.is_snapshot() || matches!(op, R::Quotas { .. } | R::OwnerUsage { .. } | R::Dedup(_));
        if uses_session || !needs_none || session != SessionId(0) {
            self.own(session)?;
        }
        if writes { self.writable(fs).map(drop) } else { self.readable(fs).map(drop) }
    }

    fn stripes(&self, fs: &FsAccess, mut stripes: impl Iterator<Item = StripeId>) -> Verdict {
        match stripes.all(|stripe| fs.read_set.contains(&stripe.tag())) {
            true => Ok(()),
            false => self.never("use another filesystem's stripe"),
        }
    }

    fn extents(&self, fs: &FsAccess, extents: &[Extent]) -> Verdict {
        if extents.iter().any(|extent| matches!(extent.location, Location::Object(_))) {
            return self.never("make a file refer to an object");
        }
        self.stripes(fs, extents.iter().filter_map(|extent| Some(extent.location.stripe()?.stripe)))
    }

    fn xattr(&self, fs: FsId, name: &[u8]) -> Verdict {
        const OF_STAGER: [&str; 4] =
            [frozen::XATTR, xattr::RESERVATION, xattr::RESERVED_BYTES, forebay_wire::tier::DONORS_XATTR];
        const STAGER_PREFIXES: [&str; 2] = [xattr::HOLD_PREFIX, xattr::STAGER_PREFIX];
        if !xattr::is_reserved(name) {
            return Ok(());
        }
        let is_of_stager = OF_STAGER.iter().any(|own| own.as_bytes() == name)
            || STAGER_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
        let what = format!("change the attribute {}", name.escape_ascii());
        if is_of_stager { self.stager_of(fs, &what).map(drop) } else { self.never(&what) }
    }

    fn mutate(&self, id: FsId, op: &MutateOp) -> Verdict {
        use MutateOp as M;
        let writable = || self.writable(id).map(|export| export.fs);
        match op {
            M::EndSession { session } => self.own(*session).and(self.readable(id).map(drop)),
            // Otherwise the purge would take the files that are only read through a read-only rule.
            M::AccessedAll { .. } if !id.is_snapshot() => self.readable(id).map(drop),
            M::AccessedAll { .. }
            | M::Mkdir { .. }
            | M::CreateTree { .. }
            | M::Tmpfile { .. }
            | M::Unlink { .. }
            | M::Rmdir { .. }
            | M::Rename { .. }
            | M::Link { .. }
            | M::ReplaceUnchanged { .. }
            | M::SetAttr { .. }
            | M::Fallocate { .. }
            | M::Reserve { .. }
            | M::CopyRange { .. }
            | M::Accessed { .. }
            | M::ReserveInodes { .. }
            | M::Rewritable { .. }
            | M::AllocateStripes { .. }
            | M::AllocateTaggedStripes { .. }
            | M::Create { content: None, .. } => writable().map(drop),
            M::Create { content: Some(content), .. } => self.extents(writable()?, &content.extents),
            M::Commit { extents, .. } => self.extents(writable()?, extents),
            M::CommitAll { files, .. } => {
                let fs = writable()?;
                files.iter().try_for_each(|file| self.extents(fs, &file.extents))
            }
            M::Share(shared) if shared.extents.iter().any(|extent| matches!(extent.location, Location::Object(_))) => {
                writable()?;
                Err(Denial { errno: Errno::CrossDevice, reason: "a credential must copy cold data".into() })
            }
            M::Share(shared) => self.extents(writable()?, &shared.extents),
            M::GiveUpStripes { stripes, .. } => self.stripes(writable()?, stripes.iter().copied()),
            M::Dedup(DedupOp::Pin { stripes, .. }) => self.stripes(writable()?, stripes.iter().map(|it| it.stripe)),
            // Its rule may have become read-only since it took the pins.
            M::Dedup(DedupOp::Unpin { saved_bytes: 0, .. }) => self.readable(id).map(drop),
            M::Dedup(DedupOp::Unpin { .. }) => writable().map(drop),
            M::Dedup(DedupOp::Publish(hints)) => {
                let fs = writable()?;
                hints.iter().try_for_each(|hint| self.extents(fs, &hint.extents))
            }
            M::SetXattr { name, .. } | M::RemoveXattr { name, .. } => writable().and_then(|_| self.xattr(id, name)),
            M::Logged { ops } => {
                writable()?;
                ops.iter().try_for_each(|logged| self.mutate(id, &logged.op))
            }
            M::Replay(replay) => {
                writable()?;
                replay.ops.iter().try_for_each(|it| self.mutate(id, &it.logged.op))
            }
            M::Quota(change) => match change {
                QuotaChange::Set { owner, .. } | QuotaChange::Unset { owner } if *owner == Owner::FILESYSTEM => {
                    self.never("change a filesystem's capacity")
                }
                // It charges the parts of an upload to the quota of their object.
                QuotaChange::Assign { .. } if self.credential.role == CredentialRole::Gateway => writable().map(drop),
                QuotaChange::Set { .. }
                | QuotaChange::Unset { .. }
                | QuotaChange::Whole { .. }
                | QuotaChange::Assign { .. } => self.stager_of(id, "change quotas").and(writable()).map(drop),
                QuotaChange::Over { .. } | QuotaChange::Forget { .. } | QuotaChange::Share { .. } => {
                    self.never("act as a storage host")
                }
            },
            M::MakeRoot
            | M::Exchange { .. }
            | M::ExchangeAll { .. }
            | M::ExchangeUnlessLast { .. }
            | M::Rewrite(_)
            | M::CreateAll { .. }
            | M::ShareHotCopy(_)
            | M::Dedup(DedupOp::Forget(_))
            | M::Snapshot(_) => self.never("act as a storage host"),
            M::Purge { .. } => self.admin("delete a filesystem").and(writable()).map(drop),
            M::Repair(_) => self.never("repair a filesystem"),
        }
    }

    fn lease(&self, request: &LeaseRequest) -> Verdict {
        match request {
            LeaseRequest::Poll { session, .. }
            | LeaseRequest::Give { session, .. }
            | LeaseRequest::Offer { session, .. } => self.own(*session),
            LeaseRequest::Withdraw { round } => self.own(round.session),
            // The host sends the parts later, with the cluster key.
            LeaseRequest::BackupSubmit { round, parts } => {
                self.own(round.session)?;
                parts.iter().try_for_each(|part| {
                    let is_log = matches!(&part.call, MetaCall::Mutate(it) if matches!(it.op, MutateOp::Logged { .. }));
                    if is_log {
                        self.meta(&part.call)
                    } else {
                        self.never("leave other requests than its log with a host")
                    }
                })
            }
        }
    }

    fn tier(&self, request: &TierRequest) -> Verdict {
        use TierRequest as T;
        match request {
            T::Start { spec, .. } => self.task(spec),
            // The host looks only among the tasks of its filesystems.
            T::Poll { .. } | T::Cancel { .. } | T::LeftOut { .. } | T::Destination { .. } => Ok(()),
            T::ReadColdOf { fs, .. } => self.readable(*fs).map(drop),
            T::Probe { tier, .. } | T::Survey { tier, .. } | T::Generations { tier, .. } => {
                self.stager_of_tier(None, *tier)
            }
            T::MoveData(_) => self.never("rewrite stripes"),
            T::ReadCold { .. } => self.never("read an object by its key"),
            T::Fence { .. }
            | T::Share { .. }
            | T::Store(_)
            | T::Identity { .. }
            | T::FindMarker { .. }
            | T::FindExport(_) => self.never("manage cold tiers"),
        }
    }

    fn task(&self, spec: &TaskSpec) -> Verdict {
        use TaskSpec as S;
        match spec {
            S::Recall { fs, .. } => self.readable(*fs).map(drop),
            S::Remove { fs, .. } => self.stager_of(*fs, "have a host remove a directory").map(drop),
            S::Import { fs, tier, .. } | S::Evict { fs, tier, .. } | S::Export { fs, tier, .. } => {
                self.stager_of_tier(Some(*fs), *tier)
            }
            S::Own { fs, evict_to: Some(tier), .. } => self.stager_of_tier(Some(*fs), *tier),
            S::Own { fs, .. } => self.stager_of(*fs, "act for a user").map(drop),
            S::Job(task) => self.stager_of_tier(Some(task.place().0), task.place().1),
            S::Stage(staging) => self.stager_of_tier(Some(staging.fs), staging.tier),
            S::Deliver(delivery) => self.stager_of_tier(Some(delivery.fs), delivery.tier),
            S::Upload { fs, snapshot, tier } => {
                self.admin_of(*snapshot, "upload a snapshot")?;
                self.stager_of_tier(Some(*fs), *tier)
            }
            // The policy lacks the tier of a download. The mover checks that the tier is the filesystem's.
            S::ReleaseTier { fs, tier } if self.policy.filesystems.iter().all(|it| !it.tiers.contains(tier)) => {
                self.admin_of(*fs, "manage cold tiers")
            }
            S::ReleaseTier { fs, tier } => self.admin("manage cold tiers").and(self.stager_of_tier(Some(*fs), *tier)),
            S::Collect { fs, legacy: false, .. } | S::CompactEvicted { fs, .. } => {
                self.admin_of(*fs, "manage cold tiers")
            }
            S::Warm { fs, step: WarmStep::Demote(_) } => self.stager_of(*fs, "move data to the warm drives").map(drop),
            S::Warm { .. } | S::ApplyPolicy { .. } | S::Collect { legacy: true, .. } | S::Download { .. } => {
                self.never("manage cold tiers")
            }
        }
    }
}

#[cfg(test)]
#[path = "authorize_tests.rs"]
mod tests;
