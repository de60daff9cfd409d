//! The requests of `forebay workspace`. Users change only their own workspaces, and root all.

use forebay_control::client::refusal_of;
use forebay_control::stager::Refusal;
use forebay_control::workspace::{Share, ShareAccess, WorkspaceChange, WorkspaceRequest, WorkspaceStatus};
use forebay_directive::{check_name, print_duration, print_size};
use forebay_types::InodeId;
use forebay_wire::tier::TierUser;
use nix::unistd::{Group, User};

use super::{Grant, Workspace, Workspaces, is_member, now_s, user_name};
use crate::fs::{FsError, StagingDirection, StagingFs, problem_of};

/// The most users and groups that one workspace is shared with.
const GRANTS_MAX: usize = 24;

fn refusal(exit_code: u8, code: &str, text: String) -> Refusal {
    Refusal { exit_code, code: code.into(), text }
}

impl From<FsError> for Refusal {
    fn from(error: FsError) -> Self {
        let problem = problem_of(&error, StagingDirection::In);
        match problem.class {
            forebay_control::node::FaultClass::User => refusal(2, "E-WS-FAILED", problem.text),
            _ => refusal(8, &problem.code, problem.text),
        }
    }
}

/// Returns the id of a user or a group, and a user's primary group.
async fn look_up(name: &str, is_group: bool) -> Result<(u32, u32), Refusal> {
    let wanted = name.to_owned();
    let find = move || match is_group {
        true => Group::from_name(&wanted).ok()?.map(|group| (group.gid.as_raw(), group.gid.as_raw())),
        false => User::from_name(&wanted).ok()?.map(|user| (user.uid.as_raw(), user.gid.as_raw())),
    };
    let kind = if is_group { "group" } else { "user" };
    let unknown = || refusal(2, "E-WS-NAME", format!("there is no {kind} {name:?}; check the spelling"));
    tokio::task::spawn_blocking(find).await.ok().flatten().ok_or_else(unknown)
}

impl Workspaces {
    /// Serves a request, and returns the workspaces that it concerns.
    pub async fn serve(&self, caller: &TierUser, request: WorkspaceRequest) -> Result<Vec<WorkspaceStatus>, Refusal> {
        let WorkspaceRequest::Change { owner, name, change } = request else {
            let mut all = self.fs.workspaces().await?;
            all.retain(|it| it.access_of(caller) != ShareAccess::None && (!it.expired || it.is_owned_by(caller)));
            all.sort_by(|a, b| (&a.owner, &a.name).cmp(&(&b.owner, &b.name)));
            return self.status(all).await;
        };
        check_name(&name).map_err(|error| refusal(2, "E-WS-NAME", format!("{}; {}", error.text, error.remedy)))?;
        let own_name = user_name(caller.uid).await;
        let (owner, ids) = match owner.filter(|owner| *owner != own_name) {
            None => (own_name, (caller.uid, caller.gid)),
            Some(owner) if owner.starts_with('@') => {
                let gid = look_up(&owner[1..], true).await?.0;
                if caller.uid != 0 && !is_member(caller, gid) {
                    return Err(refusal(3, "E-WS-403", format!("you are no member of the group {:?}", &owner[1..])));
                }
                (owner, (caller.uid, gid))
            }
            Some(owner) if caller.uid == 0 => (owner.clone(), look_up(&owner, false).await?),
            Some(owner) => {
                return Err(refusal(3, "E-WS-403", format!("only {owner:?} and root can change that workspace")));
            }
        };
        let changing = self.changing.lock().await;
        let found = self.fs.find_workspace(&owner, &name).await?;
        // Another user or group may have had the name before.
        if found.as_ref().is_some_and(|found| !found.is_owned_by(caller)) {
            return Err(refusal(
                3,
                "E-WS-403",
                format!("workspace {name} belongs to an earlier {owner:?}; choose another name"),
            ));
        }
        let change = match change {
            WorkspaceChange::In { url, path } => WorkspaceChange::InWith { url, path, options: Default::default() },
            other => other,
        };
        let changed = match (found, change) {
            (None, WorkspaceChange::Create { size_bytes, lifetime_s }) => {
                let ((uid, gid), dir, grants) = (ids, InodeId::default(), Vec::new());
                let (size_bytes, expires_s) = (self.size(caller, size_bytes)?, self.expiry(caller, lifetime_s)?);
                let new = Workspace {
                    name,
                    owner,
                    uid,
                    gid,
                    size_bytes,
                    expires_s,
                    is_reminded: false,
                    is_untold: false,
                    grants,
                    dir,
                    expired: false,
                    extensions: 0,
                    archive: None,
                };
                Some(self.create(caller, new).await?)
            }
            (None, _) => {
                let text = format!("{owner} has no workspace {name}; 'forebay workspace list' shows yours");
                return Err(refusal(2, "E-WS-404", text));
            }
            (Some(found), WorkspaceChange::Share(share)) if !found.expired => {
                // A large tree takes a while, and other users must not wait for it.
                drop(changing);
                Some(self.share(found, share).await?)
            }
            (Some(found), WorkspaceChange::InWith { url, path, options }) if !found.expired => {
                drop(changing);
                self.copy_in(&found, caller, (&url, &path), options).await.map_err(|problem| refusal_of(&problem))?;
                Some(found)
            }
            (Some(found), WorkspaceChange::Out { path, url, overwrite }) if !found.expired => {
                drop(changing);
                self.deliver(&found, (caller.uid, caller.gid), &path, &url, overwrite)
                    .await
                    .map_err(|problem| refusal_of(&problem))?;
                Some(found)
            }
            (Some(found), WorkspaceChange::Archive { url }) => {
                drop(changing);
                Some(self.set_archive(&found, caller, url).await.map_err(|problem| refusal_of(&problem))?)
            }
            (Some(found), change) => self.change(caller, found, change).await?,
        };
        self.changed.notify_one();
        self.status(Vec::from_iter(changed)).await
    }

    fn size(&self, caller: &TierUser, bytes: u64) -> Result<u64, Refusal> {
        let most = self.limits.max_size.0;
        if bytes == 0 || (bytes > most && caller.uid != 0) {
            let text = format!("a workspace has 1 byte to {} at this site; choose another --size", print_size(most));
            return Err(refusal(4, "E-WS-LIMIT", text));
        }
        Ok(bytes)
    }

    fn expiry(&self, caller: &TierUser, lifetime_s: Option<u64>) -> Result<u64, Refusal> {
        let (seconds, most) = (lifetime_s.unwrap_or(self.limits.lifetime.0), self.limits.max_lifetime.0);
        if seconds == 0 || (seconds > most && caller.uid != 0) {
            let text =
                format!("a workspace lasts 1s to {} at this site; extend it before it expires", print_duration(most));
            return Err(refusal(4, "E-WS-LIMIT", text));
        }
        Ok(now_s().saturating_add(seconds))
    }

    fn count_extension(&self, caller: &TierUser, workspace: &mut Workspace) -> Result<(), Refusal> {
        let most = self.limits.max_extensions();
        if caller.uid != 0 && workspace.extensions >= most {
            let text = format!(
                "a workspace can be extended or restored {most} times at this site; to save its files: forebay workspace archive"
            );
            return Err(refusal(4, "E-WS-LIMIT", text));
        }
        workspace.extensions += u32::from(caller.uid != 0);
        Ok(())
    }

    fn need_not_archiving(&self, workspace: &Workspace) -> Result<(), Refusal> {
        if self.is_archiving(workspace) {
            Err(refusal(2, "E-WS-BUSY", format!("workspace {} is being archived; try again later", workspace.name)))
        } else {
            Ok(())
        }
    }

    async fn create(&self, caller: &TierUser, mut new: Workspace) -> Result<Workspace, Refusal> {
        let most = self.limits.per_user as usize;
        if caller.uid != 0 && self.fs.workspaces().await?.iter().filter(|other| other.uid == new.uid).count() >= most {
            let text =
                format!("a user has at most {most} workspaces at this site; end one: forebay workspace delete --purge");
            return Err(refusal(4, "E-WS-LIMIT", text));
        }
        // Someone who has just chosen a short lifetime needs no reminder.
        new.is_reminded = new.expires_s <= now_s().saturating_add(self.limits.remind.0);
        self.fs.create_workspace(&mut new).await?;
        Ok(new)
    }

    async fn change(
        &self,
        caller: &TierUser,
        mut found: Workspace,
        change: WorkspaceChange,
    ) -> Result<Option<Workspace>, Refusal> {
        let name = found.name.clone();
        match (change, found.expired) {
            (WorkspaceChange::Extend { size_bytes, lifetime_s }, false) => {
                found.size_bytes = size_bytes.map_or(Ok(found.size_bytes), |bytes| self.size(caller, bytes))?;
                let only_resizes = size_bytes.is_some() && lifetime_s.is_none();
                let expires_s = if only_resizes { 0 } else { self.expiry(caller, lifetime_s)? }.max(found.expires_s);
                if expires_s > found.expires_s {
                    self.count_extension(caller, &mut found)?;
                }
                found.is_reminded &= expires_s <= now_s().saturating_add(self.limits.remind.0);
                found.is_untold &= found.is_reminded;
                found.expires_s = expires_s;
                self.fs.update_workspace(&found, size_bytes.is_some()).await?;
            }
            (WorkspaceChange::Restore { lifetime_s }, true) => {
                self.need_not_archiving(&found)?;
                self.count_extension(caller, &mut found)?;
                found.archive.iter_mut().for_each(|archive| archive.is_done = false);
                (found.expires_s, found.is_untold) = (self.expiry(caller, lifetime_s)?, false);
                found.is_reminded = found.expires_s <= now_s().saturating_add(self.limits.remind.0);
                self.fs.update_workspace(&found, false).await?;
                self.fs.set_expired(&mut found, false).await?;
            }
            (WorkspaceChange::Delete { purge }, expired) if purge || !expired => {
                if let Some(job) = self.jobs.job_using(&found).await.filter(|_| !expired) {
                    return Err(refusal(
                        2,
                        "E-WS-BUSY",
                        format!("job {job} uses workspace {name}; wait for it, or cancel it"),
                    ));
                }
                self.need_not_archiving(&found)?;
                if purge {
                    return Ok(self.fs.purge_workspace(&found).await.map(|()| None)?);
                }
                (found.expires_s, found.is_reminded, found.is_untold) = (now_s(), true, false);
                self.fs.update_workspace(&found, false).await?;
                self.fs.set_expired(&mut found, true).await?;
            }
            (WorkspaceChange::Create { .. } | WorkspaceChange::Restore { .. }, false) => {
                return Err(refusal(2, "E-WS-EXISTS", format!("workspace {name} exists; see: forebay workspace list")));
            }
            _ => {
                let choices = format!("forebay workspace restore {name}, or: forebay workspace delete {name} --purge");
                return Err(refusal(2, "E-WS-EXPIRED", format!("workspace {name} has expired; run: {choices}")));
            }
        }
        Ok(Some(found))
    }

    async fn share(&self, found: Workspace, Share { name, is_group, access }: Share) -> Result<Workspace, Refusal> {
        // A user or group that no longer exists can still be removed.
        let known = found.grants.iter().find(|grant| (&grant.name, grant.is_group) == (&name, is_group));
        let id = if let Some(known) = known { known.id } else { look_up(&name, is_group).await?.0 };
        if !is_group && id == found.uid && !found.owner.starts_with('@') {
            return Err(refusal(2, "E-WS-NAME", format!("{name} owns the workspace; name another user")));
        }
        if known.is_none() && found.grants.len() >= GRANTS_MAX {
            return Err(refusal(4, "E-WS-LIMIT", format!("a workspace has at most {GRANTS_MAX} shares; use a group")));
        }
        let grant = Grant { name, id, is_group, access };
        self.fs.share_workspace(&found, &grant).await?;
        let _changing = self.changing.lock().await;
        let mut found = self
            .fs
            .find_workspace(&found.owner, &found.name)
            .await?
            .filter(|now| now.dir == found.dir)
            .unwrap_or(found);
        found.grants.retain(|other| (other.id, other.is_group) != (id, is_group));
        found.grants.extend((access != ShareAccess::None).then_some(grant));
        self.fs.update_workspace(&found, false).await?;
        Ok(found)
    }

    /// The access that a workspace's directory really gives, with the shares first.
    async fn real_grants(&self, workspace: &Workspace) -> Result<Vec<Grant>, Refusal> {
        let mut all = Vec::new();

        for (is_group, id, writes) in self.fs.workspace_visitors(workspace.dir).await? {
            let shared = workspace.grants.iter().position(|grant| (grant.is_group, Some(grant.id)) == (is_group, id));
            let name = match (shared, id) {
                (Some(at), _) => workspace.grants[at].name.clone(),
                (None, None) => "everyone".into(),
                (None, Some(id)) if is_group => {
                    let found = tokio::task::spawn_blocking(move || Group::from_gid(id.into()).ok().flatten()).await;
                    found.ok().flatten().map_or_else(|| id.to_string(), |group| group.name)
                }
                (None, Some(id)) => user_name(id).await,
            };
            let access = if writes { ShareAccess::Write } else { ShareAccess::Read };
            all.push((shared.unwrap_or(usize::MAX), Grant { name, id: id.unwrap_or(u32::MAX), is_group, access }));
        }
        all.sort_by_key(|(place, _)| *place);
        Ok(all.into_iter().map(|(_, grant)| grant).collect())
    }

    async fn status(&self, mut workspaces: Vec<Workspace>) -> Result<Vec<WorkspaceStatus>, Refusal> {
        for workspace in &mut workspaces {
            workspace.grants = self.real_grants(workspace).await?;
        }
        let used = self.fs.workspace_bytes(&workspaces).await?;
        let status = |(it, used_bytes): (Workspace, u64)| WorkspaceStatus {
            path: format!("{}{}", self.mount.trim_end_matches('/'), it.path()),
            remaining_s: match (it.expired, it.is_untold) {
                (true, true) => self.limits.grace.0,
                (true, false) => it.expires_s.saturating_add(self.limits.grace.0).saturating_sub(now_s()),
                (false, _) => it.expires_s.saturating_sub(now_s()),
            },
            shares: it
                .grants
                .into_iter()
                .map(|Grant { name, is_group, access, .. }| Share { name, is_group, access })
                .collect(),
            archived: it.archive.as_ref().is_some_and(|archive| archive.is_done),
            archive: it.archive.map(|archive| archive.url),
            name: it.name,
            owner: it.owner,
            size_bytes: it.size_bytes,
            used_bytes,
            expired: it.expired,
        };
        Ok(workspaces.into_iter().zip(used).map(status).collect())
    }
}
