use forebay_env::{Durability, MemoryKv};
use forebay_types::{Compression, Geometry, SessionId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterRequest, Formation, FormingHost};

use super::*;
use crate::Caller;

/// A cluster group that is loaded from its store after every change.
struct Group {
    kv: MemoryKv,
    core: Cluster,
    requests: u8,
}

impl Group {
    fn at(level: Level) -> Self {
        let host = FormingHost { name: "h".into(), address: "h:1".into(), drives: vec![(Uuid([1; 16]), 1 << 30)] };
        let (geometry, cluster) = (Geometry { data: 1, parity: 0 }, Uuid([9; 16]));
        let map =
            crate::form(&Formation { name: "c".into(), cluster, geometry, shards: 1, hosts: vec![host] }).unwrap();
        let kv = MemoryKv::new();
        kv.write(Cluster::first_batch_at(level, &map), Durability::Flushed).unwrap();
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
        self.requests += 1;
        self.ask(ClusterRequest::Admin { id: Uuid([self.requests; 16]), request }, Caller::KeyHolder)
    }

    fn change(&mut self, change: AccessChange) -> Result<u32, String> {
        let ClusterReply::AccessChanged { id, .. } = self.administer(AdminRequest::Access(change))? else { panic!() };
        Ok(id)
    }

    fn create(&mut self, name: &str, fs: &str) -> Result<u32, String> {
        let (name, role, public_key) = (name.into(), CredentialRole::Node, [self.requests; 32]);
        self.change(AccessChange::CreateCredential { name, role, public_key, filesystems: vec![fs.into()] })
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
    let mut group = Group::at(Level::THREE);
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
fn only_a_filesystem_from_before_level_3_has_untagged_stripes() {
    assert_eq!(Group::at(Level::THREE).policy().filesystems[0].read_set, [1]);
    let mut old = Group::at(Level::TWO);
    assert_eq!(old.policy().filesystems[0].read_set, [1, 0]);
    assert!(old.create("n", "a").unwrap_err().contains("cluster upgrade finish"));
}

#[test]
fn enforcing_waits_for_old_clients_and_remembers_a_key_that_nodes_had() {
    let mut group = Group::at(Level::THREE);
    let session = group.open("n7", Caller::KeyHolder).unwrap();
    assert!(group.enforce().unwrap_err().contains("the release of n7 is not known"));
    group.core.note_protocol(session, 19);
    assert!(group.enforce().unwrap_err().contains("without TLS: n7"));
    group.core.note_protocol(session, V20);
    group.enforce().unwrap();
    assert_eq!(group.policy().shared_keys, ["k"]);

    let mut new = Group::at(Level::THREE);
    let session = new.open("forebay@admin", Caller::KeyHolder).unwrap();
    new.core.note_protocol(session, V20);
    new.enforce().unwrap();
    assert!(new.policy().shared_keys.is_empty());
}
