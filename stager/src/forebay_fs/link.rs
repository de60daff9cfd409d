//! Creates, opens and removes the directories of links.
//!
//! A link's owner creates its directory, so the shard decides whether it may be there. From then on it is known by its
//! inode and its mark, because users control the path. It is frozen, so only root changes what is in it.

use forebay_client::{ClientError, absent_is_none, unless_gone};
use forebay_tier::name;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, LifetimeClass, Uuid, frozen};
use forebay_wire::meta::{SetAttr, XattrWhen};

use super::calls::{Calls, dataset_path};
use super::mirror::Mirror;
use super::{ROOT, acl};
use crate::core::datasets::{Change, Link, Readers, Show};

/// On a link's directory: the link's id.
const MARK: &str = "trusted.forebay-link";
const CLOSED: u16 = 0o500;

impl Calls {
    async fn attribute(&self, ino: InodeId, name: &str) -> Result<Option<bytes::Bytes>, ClientError> {
        match self.fs.getxattr(&ROOT, ino, name.as_bytes()).await {
            Err(ClientError::Posix(Errno::NoData)) => Ok(None),
            found => unless_gone(found),
        }
    }

    async fn is_directory_of(&self, link: Uuid, dir: InodeId) -> Result<bool, ClientError> {
        let is_marked = self.attribute(dir, MARK).await?.is_some_and(|mark| mark == link.to_string());
        Ok(is_marked && unless_gone(self.fs.getattr(dir).await)?.is_some_and(|attr| attr.nlink > 0))
    }

    pub async fn place_link(
        &self,
        link: &Link,
        path: &str,
        user: &Cred,
    ) -> Result<Result<InodeId, String>, ClientError> {
        if let Some(found) = self.find(path).await?
            && self.is_directory_of(link.id(), found.ino).await?
        {
            return Ok(Ok(found.ino));
        }
        if let Some(dir) = link.dir
            && self.is_directory_of(link.id(), dir).await?
        {
            return Ok(Err(format!(
                "its directory has been moved to {} in the filesystem",
                self.fs.path_of(dir).await?
            )));
        }
        let cause = match self.make_link_directory(link.id(), path, user).await {
            Err(ClientError::Posix(Errno::Access | Errno::NotPermitted)) => "you may not create it",
            Err(ClientError::Posix(Errno::NotEmpty | Errno::Exists)) => "it exists, and is no empty directory",
            Err(ClientError::Posix(Errno::NotDirectory)) => "a part of it is a file or a symlink",
            Err(ClientError::Posix(Errno::Busy)) => "it is in another link or a dataset",
            made => return made.map(Ok),
        };
        Ok(Err(cause.to_owned()))
    }

    async fn make_link_directory(&self, link: Uuid, path: &str, user: &Cred) -> Result<InodeId, ClientError> {
        let ((above, last), fs) = (name::split(path.trim_matches('/')), &self.fs);
        let mut parent = fs.root();
        for part in above.split_terminator('/') {
            parent = fs.make_dir(user, parent, part.as_bytes(), 0o755).await?.ino;
            if self.attribute(parent, frozen::XATTR).await?.is_some() {
                return Err(Errno::Busy.into());
            }
        }
        if let Some(old) = absent_is_none(fs.lookup(user, parent, last.as_bytes()).await)? {
            if self.attribute(old.ino, MARK).await?.is_some() {
                return Err(Errno::Busy.into());
            }
            fs.rmdir(user, parent, last.as_bytes()).await?;
        }
        let dir = fs.mkdir(user, parent, last.as_bytes(), CLOSED).await?.ino;
        // First, because its owner could undo the rest.
        fs.setxattr(&ROOT, dir, frozen::XATTR.as_bytes(), b"1", XattrWhen::Always).await?;
        for list in [acl::ACCESS, acl::DEFAULT] {
            match fs.removexattr(&ROOT, dir, list).await {
                Ok(()) | Err(ClientError::Posix(Errno::NoData)) => {}
                Err(error) => return Err(error),
            }
        }
        fs.set(&ROOT, dir, SetAttr { mode: Some(CLOSED), class: Some(LifetimeClass::Dataset), ..SetAttr::default() })
            .await?;
        fs.setxattr(&ROOT, dir, MARK.as_bytes(), link.to_string().as_bytes(), XattrWhen::Always).await?;
        Ok(dir)
    }

    async fn open_to(&self, dir: Attr, readers: Readers) -> Result<(), ClientError> {
        let set = async |mode, gid| self.fs.set(&ROOT, dir.ino, SetAttr { mode, gid, ..SetAttr::default() }).await;
        let (mode, gid) = match readers {
            Readers::Owner => (CLOSED, dir.gid),
            Readers::Group(gid) => (0o550, gid),
            Readers::Everyone => (0o555, dir.gid),
        };
        if gid != dir.gid {
            set(Some(CLOSED), None).await?;
            set(None, Some(gid)).await?;
        }
        if (mode, gid) != (dir.mode, dir.gid) {
            set(Some(mode), None).await?;
        }
        Ok(())
    }

    async fn version_directory(&self, version: Uuid) -> Result<Option<Attr>, ClientError> {
        Ok(self.find(&dataset_path(version)).await?.filter(|attr| attr.kind == FileKind::Directory))
    }

    pub async fn show(&self, Show { link, dir, open, change, .. }: &Show) -> Result<bool, ClientError> {
        let (fs, exists) = (&self.fs, self.is_directory_of(*link, *dir).await?);
        for (version, readers) in open {
            let found = match version {
                Some(version) => self.version_directory(*version).await?,
                None if exists => Some(fs.getattr(*dir).await?),
                None => None,
            };
            if let Some(found) = found {
                unless_gone(self.open_to(found, *readers).await)?;
            }
        }
        match change {
            _ if !exists => {}
            Change::None => {}
            Change::To { version, keepers } => {
                let mut mirror = Mirror { fs, keepers: Vec::new() };
                for keeper in keepers {
                    mirror.keepers.extend(self.version_directory(*keeper).await?.map(|dir| dir.ino));
                }
                let from = self.version_directory(*version).await?.ok_or(Errno::NoEntry)?.ino;
                mirror.prune(*dir, Some(from)).await?;
                mirror.fill(*dir, from).await?;
            }
            Change::Remove => {
                Mirror { fs, keepers: Vec::new() }.prune(*dir, None).await?;
                let (parent, path) = (fs.parent_of(*dir).await?, fs.path_of(*dir).await?);
                let last = name::split(&path).1;
                // Root must not remove an empty directory that a user has just given this name.
                if self.lookup(parent, last).await?.is_some_and(|found| found.ino == *dir) {
                    fs.rmdir(&ROOT, parent, last.as_bytes()).await?;
                }
            }
        }
        Ok(exists)
    }
}
