use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Geometry, SessionId, Uuid};
use forebay_wire::access::{NewFilesystem, RuleOwner};
use forebay_wire::cluster::{AdminRequest, ClusterRequest, Formation, FormingHost};
use forebay_wire::event::{EventQuery, EventSeverity};
use forebay_wire::snapshot::{SnapshotAdmin, SnapshotNote};

use super::*;
use crate::Caller;

/// A cluster group that is loaded from its store after every change.
struct Group {
    kv: MemoryKv,
    core: Cluster,
    requests: u8,
}

impl Group {
    fn new() -> Self {
        let host = FormingHost { name: "h".into(), address: "h:1".into(), drives: vec![(Uuid([1; 16]), 1 << 30)] };
        let (geometry, cluster) = (Geometry { data: 1, parity: 0 }, Uuid([9; 16]));
        let map =
            crate::form(&Formation { name: "c".into(), cluster, geometry, shards: 1, hosts: vec![host] }).unwrap();
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch(&map), Durability::Flushed).unwrap();
        let mut group = Self { core: Cluster::load(0, &kv).unwrap().unwrap(), kv, requests: 0 };
        group.administer(AdminRequest::CreateFs { name: "a".into(), compression: Compression::default() }).unwrap();
        group
    }

    fn ask(&mut self, request: ClusterRequest, caller: Caller) -> Result<ClusterReply, String> {
        let outcome = self.core.handle_as(0, request, caller);
        self.kv.write(outcome.stores, Durability::Flushed).unwrap();
        assert_eq!(Cluster::load(0, &self.kv).unwrap().unwrap().access_policy(None), self.core.access_policy(None));
        if let ClusterReply::Error(error) = outcome.reply { Err(error.to_string()) } else { Ok(outcome.reply) }
    }

    fn administer(&mut self, request: AdminRequest) -> Result<ClusterReply, String> {
        self.administer_as(Caller::KeyHolder, request)
    }

    fn administer_as(&mut self, caller: Caller, request: AdminRequest) -> Result<ClusterReply, String> {
        self.requests += 1;
        self.ask(ClusterRequest::AdminAs { id: Uuid([self.requests; 16]), actor: "root@admin".into(), request }, caller)
    }

    /// Creates an organization of 10 GiB, and returns its administrator.
    fn organization(&mut self, name: &str) -> Caller {
        self.change(AccessChange::SetOrganization { name: name.into(), capacity_bytes: 10 << 30, is_new: true })
            .unwrap();
        let (role, public_key, organization) = (CredentialRole::OrgAdmin, [self.requests; 32], Some(name.into()));
        let create =
            AccessChange::CreateCredential { name: name.into(), role, public_key, filesystems: vec![], organization };
        Caller::Credential(self.change(create).unwrap())
    }

    fn create_fs(&mut self, caller: Caller, name: &str, gib: u64) -> Result<ClusterReply, String> {
        let new = NewFilesystem { name: name.into(), capacity_bytes: Some(gib << 30), ..NewFilesystem::default() };
        self.administer_as(caller, AdminRequest::CreateOwnedFs(Box::new(new)))
    }

    fn snapshot(&mut self, fs: FsId) -> FsId {
        let name = format!("s{}", self.requests);
        let taken = self.administer(AdminRequest::Snapshot(SnapshotAdmin::Create { fs, name }));
        let Ok(ClusterReply::Snapshot { id }) = taken else { panic!("{taken:?}") };
        self.ask(ClusterRequest::SnapshotNote(SnapshotNote::Taken { id }), Caller::Host).unwrap();
        id
    }

    fn change(&mut self, change: AccessChange) -> Result<u32, String> {
        let ClusterReply::AccessChanged { id, .. } = self.administer(AdminRequest::Access(change))? else { panic!() };
        Ok(id)
    }

    fn create(&mut self, name: &str, fs: &str) -> Result<u32, String> {
        let (name, role, public_key) = (name.into(), CredentialRole::Node, [self.requests; 32]);
        self.change(AccessChange::CreateCredential {
            name,
            role,
            public_key,
            filesystems: vec![fs.into()],
            organization: None,
        })
    }

    fn open(&mut self, client: &str, caller: Caller) -> Result<SessionId, String> {
        let request = ClusterRequest::OpenSession { client: client.into(), fs: "a".into() };
        let ClusterReply::Session { session, .. } = self.ask(request, caller)? else { panic!() };
        Ok(session)
    }

    fn enforce(&mut self) -> Result<u32, String> {
        self.change(AccessChange::SetMode { mode: AuthMode::Enforce { rdma_plain: false }, keys: vec!["k".into()] })
    }

    fn policy(&self) -> AccessPolicy {
        *self.core.access_policy(None).unwrap()
    }
}

#[test]
fn a_revocation_ends_sessions_removes_rules_and_frees_the_name_but_not_the_id() {
    let mut group = Group::new();
    assert!(group.create("n", "missing").unwrap_err().contains("no filesystem 'missing'"));
    assert_eq!((group.create("n", "a"), group.create("m", "a")), (Ok(1), Ok(2)));
    assert!(group.create("n", "a").unwrap_err().contains("exists already"));
    let [revoked, other] = [1, 2].map(|id| group.open("node", Caller::Credential(id)).unwrap());
    assert_eq!((revoked.credential(), other.credential(), other.number()), (1, 2, 2));
    assert_eq!(group.change(AccessChange::RevokeCredential { name: "n".into() }), Ok(1));
    assert!(group.ask(ClusterRequest::RenewSession { session: revoked }, Caller::Credential(1)).is_err());
    assert!(group.ask(ClusterRequest::RenewSession { session: other }, Caller::Credential(2)).is_ok());
    assert!(group.open("node", Caller::Credential(1)).unwrap_err().contains("revoked"));
    assert_eq!(group.create("n", "a"), Ok(3));
    let rules: Vec<_> = group.policy().filesystems[0].rules.iter().map(|rule| (rule.id, rule.credential)).collect();
    assert_eq!(rules, [(2, Some(2)), (3, Some(3))]);
}

#[test]
fn a_new_filesystem_has_only_tagged_stripes() {
    assert_eq!(Group::new().policy().filesystems[0].read_set, [1]);
}

#[test]
fn enforcing_remembers_a_key_that_nodes_had() {
    for (client, shared_keys) in [("n7", &["k"][..]), ("forebay@admin", &[])] {
        let mut group = Group::new();
        group.open(client, Caller::KeyHolder).unwrap();
        group.enforce().unwrap();
        assert_eq!(group.policy().shared_keys, shared_keys);
    }
}

#[test]
fn an_organization_never_has_more_capacity_than_it_was_given() {
    let mut group = Group::new();
    let bio = group.organization("bio");
    assert!(group.create_fs(bio, "b", 0).unwrap_err().contains("needs a capacity"));
    group.create_fs(bio, "b", 6).unwrap();
    assert!(group.create_fs(bio, "c", 6).unwrap_err().contains("has 4GiB of its 10GiB left"));
    let clone = AdminRequest::Snapshot(SnapshotAdmin::Clone { id: group.snapshot(FsId(2)), name: "c".into() });
    assert!(group.administer_as(bio, clone.clone()).unwrap_err().contains("needs 6GiB"));
    let resize =
        |gib: u64| AdminRequest::Access(AccessChange::SetCapacity { fs: "b".into(), capacity_bytes: gib << 30 });
    assert!(group.administer_as(bio, resize(11)).unwrap_err().contains("needs 11GiB"));
    group.administer_as(bio, resize(5)).unwrap();
    assert!(group.administer_as(bio, clone).unwrap_err().contains("the snapshot may hold up to 6GiB"));
    let clone = AdminRequest::Snapshot(SnapshotAdmin::Clone { id: group.snapshot(FsId(2)), name: "c".into() });
    group.administer_as(bio, clone).unwrap();
    assert!(group.administer_as(bio, resize(6)).is_err());
    let shrink = AccessChange::SetOrganization { name: "bio".into(), capacity_bytes: 9 << 30, is_new: false };
    assert!(group.change(shrink).unwrap_err().contains("have 10GiB"));
    assert!(group.change(AccessChange::DeleteOrganization { name: "bio".into() }).unwrap_err().contains("b, c"));
}

#[test]
fn an_administrator_changes_and_sees_only_its_own_organization() {
    let mut group = Group::new();
    let (bio, chem) = (group.organization("bio"), group.organization("chem"));
    group.create_fs(chem, "theirs", 1).unwrap();
    let create_group =
        |organization| AccessChange::CreateGroup { name: "g".into(), organization, defaults: Default::default() };
    group.administer_as(chem, AdminRequest::Access(create_group(None))).unwrap();
    let (fs, name) = (FsId(2), || "theirs".to_owned());
    let id = group.snapshot(fs);
    let rule = |owner| AccessChange::AddRule { owner, credential: None, before: None, rule: ExportRule::default() };
    let credential = |filesystems, organization| AccessChange::CreateCredential {
        name: "n".into(),
        role: CredentialRole::Node,
        public_key: [200; 32],
        filesystems,
        organization,
    };
    let changes = [
        rule(RuleOwner::Filesystem(name())),
        rule(RuleOwner::Filesystem("a".into())),
        rule(RuleOwner::Group("g".into())),
        credential(vec![name()], None),
        credential(vec![], Some("chem".into())),
        credential(vec![], Some("root".into())),
        create_group(Some("chem".into())),
        AccessChange::RevokeCredential { name: "chem".into() },
        AccessChange::DeleteGroup { name: "g".into() },
        AccessChange::SetCapacity { fs: name(), capacity_bytes: 1 },
        AccessChange::SetOrganization { name: "bio".into(), capacity_bytes: 1 << 50, is_new: false },
        AccessChange::SetMode { mode: AuthMode::Open, keys: Vec::new() },
    ];
    let in_group =
        NewFilesystem { name: "n".into(), group: Some("g".into()), capacity_bytes: Some(1), ..Default::default() };
    let others = [
        AdminRequest::CreateOwnedFs(Box::new(in_group)),
        AdminRequest::CreateFs { name: "n".into(), compression: Compression::default() },
        AdminRequest::UpdateFs { name: name(), compression: Compression::default() },
        AdminRequest::DeleteFs { fs, finish: false },
        AdminRequest::Snapshot(SnapshotAdmin::Clone { id, name: "n".into() }),
        AdminRequest::Snapshot(SnapshotAdmin::Delete { id, force: true }),
    ];
    let before = group.policy();
    for request in changes.map(AdminRequest::Access).into_iter().chain(others) {
        assert!(group.administer_as(bio, request.clone()).is_err(), "{request:?}");
    }
    assert_eq!(group.policy(), before);

    group.create_fs(bio, "own", 1).unwrap();
    let (severity, categories) = (EventSeverity::Info, Vec::new());
    let query =
        EventQuery { after: 0, before: None, categories, severity, since_s: None, newest_first: false, limit: 99 };
    group.core = Cluster::load(0, &group.kv).unwrap().unwrap();
    let Ok(ClusterReply::Events(page)) = group.ask(ClusterRequest::Events(query), bio) else { panic!() };
    let seen: Vec<_> = page.events.iter().map(|event| (event.body.actor.as_str(), event.body.text.as_str())).collect();
    let own = ("credential bio", "created filesystem 'own' (for root@admin)");
    assert_eq!(seen, [("root@admin", "created org-admin credential 'bio'"), own]);
}
