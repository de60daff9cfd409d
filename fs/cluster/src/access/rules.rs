//! The lists of export rules, of filesystems and of groups.

use forebay_env::Batch;
use forebay_types::FsId;
use forebay_wire::access::{CredentialRole, ExportRule, FsGroup, MAX_CREDENTIAL_ID, ROOT, RuleOwner};
use forebay_wire::cluster::ClusterError;

use super::{Access, Exports, STATE, invalid};
use crate::cluster::Cluster;

/// The most rules of one list. A host tries them in turn for each request.
const RULES_PER_LIST: usize = 256;
/// The most bytes of all credentials, groups and rules, so that the policy fits one message.
const POLICY_BYTES: usize = 2 << 20;
/// The same for one organization other than root, so that it cannot stop the others' changes.
const ORGANIZATION_BYTES: usize = 128 << 10;

/// A list of rules.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RuleList {
    Filesystem(FsId),
    Group(u32),
}

impl Access {
    fn rules(&self, list: RuleList) -> Vec<ExportRule> {
        match list {
            RuleList::Filesystem(fs) => self.exports_of(fs).rules,
            RuleList::Group(id) => self.groups[&id].rules.clone(),
        }
    }

    fn put_rules(&mut self, list: RuleList, rules: Vec<ExportRule>, stores: &mut Batch) {
        match list {
            RuleList::Filesystem(fs) => self.put_exports(Exports { rules, ..self.exports_of(fs) }, stores),
            RuleList::Group(id) => drop(self.put_group(FsGroup { rules, ..self.groups[&id].clone() }, stores)),
        }
    }

    pub(super) fn organization_of_list(&self, list: RuleList) -> u32 {
        match list {
            RuleList::Filesystem(fs) => self.ownership(fs).organization,
            RuleList::Group(id) => self.groups[&id].organization,
        }
    }

    /// Fails unless a list, which belongs to `what`, may name a credential of this organization.
    pub(super) fn need_same_organization(&self, list: RuleList, what: &str, wanted: u32) -> Result<(), ClusterError> {
        match self.organization_of_list(list) == wanted {
            true => Ok(()),
            false => invalid(format!("{what} and the credential are in different organizations: use one of its own")),
        }
    }

    /// The encoded size of the records of the organizations for which `is_counted` holds.
    fn bytes_of(&self, is_counted: impl Fn(u32) -> bool) -> usize {
        let credentials: Vec<_> = self.credentials.values().filter(|it| is_counted(it.organization)).collect();
        let exports: Vec<_> = self.exports.values().filter(|it| is_counted(it.ownership.organization)).collect();
        let groups: Vec<_> = self.groups.values().filter(|it| is_counted(it.organization)).collect();
        forebay_wire::encode(&(credentials, exports, groups)).len()
    }

    /// Fails unless each of `lists` can take one more rule, and the organization's records can take `more_bytes`.
    pub(super) fn need_room(
        &self,
        lists: &[RuleList],
        organization: u32,
        more_bytes: usize,
    ) -> Result<(), ClusterError> {
        if lists.iter().any(|list| self.rules(*list).len() >= RULES_PER_LIST) {
            return invalid(format!(
                "a filesystem or group can have at most {RULES_PER_LIST} export rules: remove one"
            ));
        }
        let full = |whose: &str, limit: &str| {
            invalid(format!(
                "the {whose} credentials, groups and rules have reached their limit of {limit}: remove rules"
            ))
        };
        if self.bytes_of(|_| true) + more_bytes > POLICY_BYTES || self.credentials.contains_key(&MAX_CREDENTIAL_ID) {
            return full("cluster's", "2 MiB");
        }
        if organization != ROOT && self.bytes_of(|it| it == organization) + more_bytes > ORGANIZATION_BYTES {
            return full("organization's", "128 KiB");
        }
        Ok(())
    }

    pub(super) fn insert_rule(
        &mut self,
        list: RuleList,
        place: Option<usize>,
        rule: ExportRule,
        stores: &mut Batch,
    ) -> u32 {
        let mut rules = self.rules(list);
        self.state.last_rule += 1;
        rules.insert(place.unwrap_or(rules.len()), ExportRule { id: self.state.last_rule, ..rule });
        STATE.put(stores, b"", &self.state);
        self.put_rules(list, rules, stores);
        self.state.last_rule
    }

    fn place_of_rule(&self, list: RuleList, owner: &RuleOwner, id: u32) -> Result<usize, ClusterError> {
        let missing =
            || ClusterError::NotFound { what: format!("export rule of {owner} with the number"), name: id.to_string() };
        self.rules(list).iter().position(|rule| rule.id == id).ok_or_else(missing)
    }

    pub(super) fn remove_rules_of(&mut self, credential: u32, stores: &mut Batch) {
        let of_groups = self.groups.keys().copied().map(RuleList::Group);
        for list in self.exports.keys().copied().map(RuleList::Filesystem).chain(of_groups).collect::<Vec<_>>() {
            let (its, others): (Vec<_>, _) =
                self.rules(list).into_iter().partition(|rule| rule.credential == Some(credential));
            if !its.is_empty() {
                self.put_rules(list, others, stores);
            }
        }
    }
}

impl Cluster {
    pub(super) fn rule_list(&self, owner: &RuleOwner) -> Result<RuleList, ClusterError> {
        match owner {
            RuleOwner::Filesystem(name) => self.filesystem(name).map(RuleList::Filesystem),
            RuleOwner::Group(name) => self.access.group(name).map(|group| RuleList::Group(group.id)),
        }
    }

    pub(super) fn add_rule(
        &mut self,
        owner: &RuleOwner,
        credential: Option<&str>,
        before: Option<u32>,
        rule: ExportRule,
        stores: &mut Batch,
    ) -> Result<u32, ClusterError> {
        let list = self.rule_list(owner)?;
        let credential = credential.map(|name| self.access.named(name)).transpose()?;
        if let Some(credential) = credential {
            self.access.need_same_organization(list, &owner.to_string(), credential.organization)?;
            if credential.role == CredentialRole::OrgAdmin {
                return invalid(format!(
                    "rules do not apply to org-admin credential '{}': create one with --role node",
                    credential.name
                ));
            }
        }
        let rule = ExportRule { credential: credential.map(|found| found.id), ..rule };
        let place = before.map(|id| self.access.place_of_rule(list, owner, id)).transpose()?;
        self.access.need_room(&[list], self.access.organization_of_list(list), forebay_wire::encode(&rule).len())?;
        Ok(self.access.insert_rule(list, place, rule, stores))
    }

    pub(super) fn remove_rule(&mut self, owner: &RuleOwner, id: u32, stores: &mut Batch) -> Result<(), ClusterError> {
        let list = self.rule_list(owner)?;
        let mut rules = self.access.rules(list);
        rules.remove(self.access.place_of_rule(list, owner, id)?);
        self.access.put_rules(list, rules, stores);
        Ok(())
    }
}
