//! Creates and moves a job's view.

use bytes::Bytes;
use forebay_client::ClientError;
use forebay_control::view::{CONTROL, JOBS, VERSIONS};
use forebay_directive::Output;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, LifetimeClass, Limits, Owner, Quota};
use forebay_wire::level::Level;
use forebay_wire::meta::{NewNode, RenameHow, SetAttr, TreeEntry, XattrWhen};
use forebay_wire::xattr;

use super::ROOT;
use super::calls::Calls;
use crate::core::{InputLink, ViewSpec};
use crate::fs::SUBMITTED_XATTR;

impl Calls {
    pub async fn link(&self, dir: InodeId, name: &str, target: &str) -> Result<(), ClientError> {
        if let Some(found) = self.lookup(dir, name).await? {
            if found.kind == FileKind::Symlink && self.fs.readlink(&ROOT, found.ino).await? == target.as_bytes() {
                return Ok(());
            }
            self.fs.unlink(&ROOT, dir, name.as_bytes()).await?;
        }
        let node = NewNode::Symlink(Bytes::copy_from_slice(target.as_bytes()));
        self.fs.create(&ROOT, dir, name.as_bytes(), node, 0o777, true).await.map(drop)
    }

    /// Whether an existing view is not this job's. A restored, cloned or downloaded filesystem has views that the
    /// journal does not know.
    async fn is_of_another_job(&self, found: &Attr, view: &ViewSpec) -> Result<bool, ClientError> {
        if found.uid != view.uid {
            // An interrupted call leaves an empty directory that is still root's.
            return Ok(found.uid != 0 || self.lookup(found.ino, CONTROL).await?.is_some());
        }
        // A requeue changes the submit time, so a stager that lost its journal would not recognize the job's own view.
        if view.restart > 0 {
            return Ok(false);
        }
        match self.fs.getxattr(&ROOT, found.ino, SUBMITTED_XATTR.as_bytes()).await {
            Ok(submitted) => Ok(submitted != view.submit_s.to_string().as_bytes()),
            Err(ClientError::Posix(Errno::NoData)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Creates a view that does not exist yet, with one commit for all that is in it. Returns false if that was refused.
    async fn make_new_view(&self, jobs: InodeId, view: &ViewSpec) -> Result<bool, ClientError> {
        let top = self.fs.mkdir(&ROOT, jobs, view.job.to_string().as_bytes(), 0o700).await?.ino;
        let (uid, gid, class) = (Some(view.uid), Some(view.gid), Some(LifetimeClass::Job));
        let submitted = view.submit_s.to_string();
        futures::try_join!(
            self.fs.set(&ROOT, top, SetAttr { uid, gid, class, ..SetAttr::default() }),
            self.fs.setxattr(&ROOT, top, SUBMITTED_XATTR.as_bytes(), submitted.as_bytes(), XattrWhen::Always),
        )?;
        let mut entries = vec![TreeEntry::directory("in", 0o755), TreeEntry::directory(CONTROL, 0o755)];
        entries.extend(view.inputs.iter().map(|input| {
            TreeEntry::leaf(0, &input.name, 0o777, NewNode::Symlink(Bytes::copy_from_slice(input.target.as_bytes())))
        }));
        let user = Cred { uid: view.uid, gid: view.gid, groups: Vec::new() };
        let scratch = view.scratch.iter().map(|scratch| scratch.name.as_str()).filter(|name| *name != Output::DROP_BOX);
        let own = |name| TreeEntry { cred: user.clone(), ..TreeEntry::directory(name, 0o700) };
        entries.extend(scratch.chain([Output::DROP_BOX]).map(own));
        if !self.fs.mover().create_tree(top, entries).await? {
            return Ok(false);
        }
        for (name, bytes) in view.scratch.iter().filter_map(|scratch| Some((&scratch.name, scratch.capacity_bytes?))) {
            let is_made = |dir: &Attr| dir.kind == FileKind::Directory && dir.uid == view.uid;
            let Some(dir) = self.lookup(top, name).await?.filter(is_made) else { return Ok(false) };
            self.limit(dir.ino, bytes).await?;
        }
        Ok(true)
    }

    /// Gives an input the path that all of its user's jobs have for this version and name.
    async fn make_stable_path(&self, input: &InputLink) -> Result<(), ClientError> {
        // The stager of the previous release would not remove it.
        let Some(version) = input.version.filter(|_| self.fs.cluster().level() >= Level::NEWEST) else { return Ok(()) };
        let versions = self.ensure_own(VERSIONS).await?;
        let dir = self.directory(versions, &version.to_string(), (0, 0), 0o711, None).await?.ino;
        match self.link(dir, &input.name, &input.target).await {
            // Another job was quicker.
            Err(ClientError::Posix(Errno::Exists)) => Ok(()),
            made => made,
        }
    }

    pub async fn make_view(&self, view: &ViewSpec) -> Result<(), ClientError> {
        let owner = (view.uid, view.gid);
        for input in &view.inputs {
            self.make_stable_path(input).await?;
        }
        let jobs = self.ensure_own(JOBS).await?;
        let (name, submitted) = (view.job.to_string(), view.submit_s.to_string());
        match self.make_new_view(jobs, view).await {
            // The view exists, or its user was quicker, or is over quota: root can still complete it.
            Ok(false) | Err(ClientError::Posix(Errno::Exists | Errno::Access | Errno::NoEntry | Errno::Quota)) => {}
            made => return made.map(drop),
        }
        if let Some(found) = self.lookup(jobs, &name).await?
            && self.is_of_another_job(&found, view).await?
        {
            let aside = format!("{name}.before-{submitted}");
            tracing::info!(job = view.job, "moving the view of an unknown earlier job to {JOBS}/{aside}");
            self.move_view(view.job, &aside).await?;
        }
        let top = self.directory(jobs, &name, owner, 0o700, None).await?.ino;
        self.fs.setxattr(&ROOT, top, SUBMITTED_XATTR.as_bytes(), submitted.as_bytes(), XattrWhen::Always).await?;
        for scratch in &view.scratch {
            let made = self.directory(top, &scratch.name, owner, 0o700, Some(LifetimeClass::Job)).await?;
            if let Some(bytes) = scratch.capacity_bytes {
                self.limit(made.ino, bytes).await?;
            }
        }
        self.directory(top, Output::DROP_BOX, owner, 0o700, Some(LifetimeClass::Job)).await?;
        self.directory(top, CONTROL, (0, 0), 0o755, None).await?;
        let inputs = self.directory(top, "in", (0, 0), 0o755, None).await?.ino;
        for input in &view.inputs {
            self.link(inputs, &input.name, &input.target).await?;
        }
        Ok(())
    }

    pub async fn move_view(&self, job: u32, to: &str) -> Result<(), ClientError> {
        let jobs = self.ensure_own(JOBS).await?;
        let (from, to) = (job.to_string(), to.as_bytes());
        match self.fs.rename(&ROOT, (jobs, from.as_bytes()), (jobs, to), RenameHow::NoReplace).await {
            Ok(()) | Err(ClientError::Posix(Errno::NoEntry)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sets a hard quota of `bytes` on a scratch directory, unless it already has one, and lets it use reserved space.
    /// The quota is removed with the directory.
    async fn limit(&self, dir: InodeId, bytes: u64) -> Result<(), ClientError> {
        self.fs.setxattr(&ROOT, dir, xattr::RESERVATION.as_bytes(), b"1", XattrWhen::Always).await?;
        let usage = self.fs.quota().usage_in_shard(dir.shard(), &[Owner::Directory(dir)]).await?;
        if usage.iter().any(|usage| usage.budget.is_some()) {
            return Ok(());
        }
        let hard = Limits { bytes: Some(bytes), inodes: None };
        self.fs.quota().set_directory(dir, Quota { hard, ..Quota::default() }).await.map(drop)
    }
}
