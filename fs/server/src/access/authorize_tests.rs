use std::collections::BTreeSet;
use std::fmt::Debug;

use forebay_golden::samples;
use forebay_types::{Cred, DriveId, Epoch, InodeId, OpId, Quota, ShardId};
use forebay_wire::chunk::GetChunk;
use forebay_wire::meta::{LoggedOp, Mutation, XattrWhen};
use serde::de::DeserializeOwned;

use super::*;

const FS: FsId = FsId(1);
const WITH_RULES: [CredentialRole; 3] = [CredentialRole::Node, CredentialRole::Stager, CredentialRole::Gateway];
const ADDRESS: [u8; 4] = [10, 1, 2, 3];

/// A policy under which every session, filesystem, stripe and tier of a sample is that of credential 0.
fn policy(role: CredentialRole, rules: &[ExportRule]) -> AccessPolicy {
    let credential = Credential {
        id: 0,
        name: "c".into(),
        role,
        organization: 0,
        public_key: [0; 32],
        created_s: 0,
        revoked_s: None,
    };
    let fs = |id| FsAccess {
        id: FsId(id),
        name: format!("s{id}"),
        read_set: vec![id, 0],
        tiers: (0..256).map(TierId).collect(),
        rules: rules.to_vec(),
        ownership: Default::default(),
        keys: Vec::new(),
        dedup: Default::default(),
    };
    AccessPolicy { credentials: vec![credential], filesystems: (0..256).map(fs).collect(), ..AccessPolicy::default() }
}

fn rule(read_only: bool) -> ExportRule {
    ExportRule { credential: Some(0), read_only, ..ExportRule::default() }
}

fn mutation(op: MutateOp) -> MetaCall {
    let id = OpId { session: SessionId(1), sequence: 1 };
    MetaCall::Mutate(Box::new(Mutation { fs: FS, id, acknowledged_below: 0, cred: Cred::ROOT, op }))
}

fn allowed_of<T: DeserializeOwned + Debug>(service: &str, decide: impl Fn(&T) -> Verdict) -> Vec<String> {
    let name = |sample: &T| format!("{sample:?}").split(|c: char| !c.is_alphanumeric()).next().unwrap().to_owned();
    samples::<T>().iter().filter(|sample| decide(sample).is_ok()).map(|it| format!("{service}:{}", name(it))).collect()
}

/// The variants of all requests of which some sample is allowed.
fn allowed(role: CredentialRole, rules: &[ExportRule]) -> BTreeSet<String> {
    allowed_under(&policy(role, rules))
}

fn allowed_under(policy: &AccessPolicy) -> BTreeSet<String> {
    let who = Principal::of(policy, 0, ADDRESS.into()).unwrap();
    let all = [
        allowed_of("cluster", |request| match request {
            ClusterRequest::Admin { .. } | ClusterRequest::AdminAs { .. } => who.never("be listed twice"),
            ClusterRequest::S3Catalog { .. } | ClusterRequest::BucketModes => who.never("skip its own test"),
            request => authorize(&who, Request::Cluster(request)),
        }),
        allowed_of("chunk", |request| authorize(&who, Request::Chunk(request))),
        allowed_of("tier", |request| authorize(&who, Request::Tier(request))),
        allowed_of("lease", |request| authorize(&who, Request::Lease(request))),
        allowed_of("lock", |request| authorize(&who, Request::Lock(request))),
        allowed_of("meta", |call| who.meta(call)),
        allowed_of("read", |op| who.read(FS, SessionId(1), op)),
        allowed_of("mutate", |op| who.mutate(FS, op)),
        allowed_of("quota", |change: &QuotaChange| who.mutate(FS, &MutateOp::Quota(change.clone()))),
        allowed_of("note", |note: &SnapshotNote| who.cluster(&ClusterRequest::SnapshotNote(note.clone()))),
        allowed_of("task", |spec| who.task(spec)),
        allowed_of("admin", |request| match request {
            AdminRequest::Access(_) => who.never("be listed twice"),
            request => who.change(request),
        }),
        allowed_of("access", |change: &AccessChange| who.change(&AdminRequest::Access(change.clone()))),
    ];
    all.into_iter().flatten().collect()
}

fn names(table: &[(&str, &str)]) -> BTreeSet<String> {
    table
        .iter()
        .flat_map(|(service, names)| names.split_whitespace().map(move |name| format!("{service}:{name}")))
        .collect()
}

#[test]
fn each_role_and_rule_allows_exactly_its_requests() {
    let mut expected = names(&[
        ("cluster", "Identify GetMap CurrentMap Status Level HostLevel RenewSession CloseSession"),
        ("cluster", "ReportWaits Waits"),
        ("cluster", "ReportDeduplicated Deduplicated KeepSession Relay ReportLoss Details Space WarmSpace"),
        ("lease", "Poll Give Offer Withdraw"),
        ("tier", "Poll Cancel LeftOut Destination"),
    ]);
    let mut check = |more: &[(&str, &str)], role, rules: &[ExportRule]| {
        expected.extend(names(more));
        let found = allowed(role, rules);
        assert!(
            found == expected,
            "{role:?} {rules:?}: {:?}",
            found.symmetric_difference(&expected).collect::<Vec<_>>()
        );
    };
    WITH_RULES.into_iter().for_each(|role| check(&[], role, &[]));
    let reads = [
        ("cluster", "OpenSession MountRule Snapshots ReportActivity DataKeys"),
        ("chunk", "Get GetChecked GetBatch"),
        ("lock", "LockRequest"),
        ("meta", "Read Mutate"),
        (
            "read",
            "Lookup GetAttr GetAttrs Permissions ReadDir ReadPart Layout ReadLink GetXattr ListXattr Extents Class",
        ),
        ("read", "Statfs Quotas OwnerUsage QuotaDir Owners FrozenInodes FrozenLookup Close CloseAll OpenNext Fsck"),
        ("read", "Open ReadSorted Dedup Charge ListSubtrees PartAttr CheckUse"),
        ("mutate", "EndSession AccessedAll"),
        ("tier", "Start ReadColdOf"),
        ("task", "Recall"),
    ];
    WITH_RULES.into_iter().for_each(|role| check(&reads, role, &[rule(true), rule(false)]));
    // The samples of `PutBatch`, `Logged` and `BackupSubmit` contain what no credential may send.
    let writes = [
        ("chunk", "Put"),
        ("cluster", "GrantSpace"),
        ("read", "Register Exclusive WriteLease Delegate Adopt Acquire GrantQuota DelegateSubtrees Split"),
        (
            "mutate",
            "Create Mkdir CreateTree Tmpfile Unlink Rmdir Rename Link SetAttr SetXattr RemoveXattr Fallocate Reserve",
        ),
        ("mutate", "CopyRange Accessed ReserveInodes AllocateStripes AllocateTaggedStripes GiveUpStripes"),
        ("mutate", "Commit CommitAll Rewritable Share Dedup ReplaceUnchanged"),
    ];
    check(&writes, CredentialRole::Node, &[rule(false)]);
    let mut of_gateway = allowed(CredentialRole::Node, &[rule(false)]);
    of_gateway.extend(names(&[("mutate", "Quota"), ("quota", "Assign")]));
    assert_eq!(allowed(CredentialRole::Gateway, &[rule(false)]), of_gateway);
    // A rule for all credentials.
    check(&[], CredentialRole::Stager, &[ExportRule::default()]);
    let staging = [
        ("cluster", "Activity RecordEvent SnapshotNote AccessPolicy Mounts"),
        ("read", "Snapshot"),
        ("access", "SetUserKeys"),
        ("note", "Hold Release"),
        ("mutate", "Quota"),
        ("quota", "Set Unset Whole Assign"),
        ("tier", "Probe Survey Generations"),
        ("task", "Import Stage Evict Export Deliver Remove Job Warm Own"),
    ];
    check(&staging, CredentialRole::Stager, &[rule(false)]);
    let administering = [
        ("cluster", "Events ApplyAccess"),
        ("admin", "CreateOwnedFs UpdateFs DeleteFs Snapshot"),
        (
            "access",
            "CreateCredential RevokeCredential AddRule RemoveRule CreateGroup UpdateGroup DeleteGroup SetCapacity",
        ),
        ("access", "S3 SetDedup"),
        ("read", "Snapshot"),
        ("mutate", "Purge"),
        ("task", "Upload ReleaseTier Collect CompactEvicted"),
    ];
    check(&administering, CredentialRole::OrgAdmin, &[]);
}

#[test]
fn only_a_gateway_gets_the_secrets_of_s3_keys_and_only_an_administrator_lists_them() {
    for role in CredentialRole::ALL {
        let policy = policy(role, &[rule(false)]);
        let who = Principal::of(&policy, 0, ADDRESS.into()).unwrap();
        let may = |secrets| who.cluster(&ClusterRequest::S3Catalog { known: Epoch(0), secrets }).is_ok();
        assert_eq!((may(true), may(false)), (role == CredentialRole::Gateway, role == CredentialRole::OrgAdmin));
        assert_eq!(who.cluster(&ClusterRequest::BucketModes).is_ok(), may(true) || may(false));
    }
}

#[test]
fn no_rule_and_no_role_reaches_the_filesystem_of_another_organization() {
    for role in CredentialRole::ALL {
        let mut foreign = policy(role, &[rule(false)]);
        foreign.filesystems.iter_mut().for_each(|fs| fs.ownership.organization = 7);
        let empty = AccessPolicy { filesystems: Vec::new(), ..foreign.clone() };
        assert_eq!(allowed_under(&foreign), allowed_under(&empty), "{role:?}");
    }
}

#[test]
fn the_first_rule_for_the_credential_and_its_address_decides() {
    let from = |network: &str, read_only| ExportRule { network: Some(network.parse().unwrap()), ..rule(read_only) };
    let others = ExportRule { credential: Some(7), ..rule(false) };
    let policy = policy(CredentialRole::Node, &[others, from("10.1.2.0/24", true), from("10.0.0.0/8", false)]);
    let errno = |address: IpAddr| Principal::of(&policy, 0, address).unwrap().writable(FS).err().map(|it| it.errno);
    assert_eq!(errno(ADDRESS.into()), Some(Errno::ReadOnly));
    assert_eq!(errno("::ffff:10.1.2.3".parse().unwrap()), Some(Errno::ReadOnly));
    assert_eq!(errno([10, 9, 9, 9].into()), None);
    assert_eq!(errno([11, 1, 2, 3].into()), Some(Errno::Access));
}

#[test]
fn no_credential_changes_a_capacity_or_the_settings_in_attributes() {
    let set = |name: &'static str| MutateOp::SetXattr {
        ino: InodeId::ROOT,
        name: name.into(),
        value: "1".into(),
        when: XattrWhen::Always,
    };
    let capacity = MutateOp::Quota(QuotaChange::Set { owner: Owner::FILESYSTEM, quota: Quota::default() });
    for (op, is_for_stager) in [
        (set("trusted.forebay.hold.jobs"), true),
        (set("trusted.forebay-workspace"), true),
        (set("trusted.forebay.policy"), false),
        (set("trusted.forebay.origin"), false),
        (capacity, false),
    ] {
        let now = forebay_types::Timestamp::default();
        let logged =
            mutation(MutateOp::Logged { ops: vec![LoggedOp { now, ino: None, cred: Cred::ROOT, op: op.clone() }] });
        let parts = vec![MetaRequest { shard: ShardId(0), epoch: Epoch(0), number: 0, call: logged.clone() }];
        let backup = LeaseRequest::BackupSubmit { round: OpId { session: SessionId(1), sequence: 1 }, parts };
        for role in CredentialRole::ALL {
            let policy = policy(role, &[rule(false)]);
            let who = Principal::of(&policy, 0, ADDRESS.into()).unwrap();
            let verdicts = [who.mutate(FS, &op), who.meta(&logged), who.lease(&backup)].map(|verdict| verdict.is_ok());
            assert_eq!(
                verdicts,
                [is_for_stager && matches!(role, CredentialRole::Stager | CredentialRole::OrgAdmin); 3],
                "{role:?} {op:?}"
            );
        }
    }
}

#[test]
fn every_range_of_a_batch_needs_an_export() {
    let policy = policy(CredentialRole::Node, &[rule(true)]);
    let who = Principal::of(&policy, 0, ADDRESS.into()).unwrap();
    let get = |fs| {
        let (drive, stripe) = (DriveId(1), StripeId(1).tagged(FsId(fs)));
        GetChunk { drive, stripe, index: 0, first_block: 0, blocks: 1 }
    };
    let may = |ids: [u32; 3]| who.chunk(&ChunkRequest::GetBatch(ids.map(get).into())).is_ok();
    assert_eq!([[1, 2, 1], [999, 1, 1], [1, 999, 1], [1, 1, 999]].map(may), [true, false, false, false]);
}
