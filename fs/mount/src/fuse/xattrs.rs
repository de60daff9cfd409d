//! Extended attributes. Requests go to the shard, except for xattrs that are known to be absent, and those that
//! tell any user where a file's data is. The client computes those, and does not list them.

use bytes::Bytes;
use forebay_fuse::abi::Caller;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, FileKind, InodeId};
use forebay_wire::map::{ClusterMap, DriveClass};
use forebay_wire::xattr;

use crate::fuse::convert::xattr_when;
use crate::fuse::{Ops, Outcome};

const CAPABILITY: &[u8] = b"security.capability";
const LISTS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
const HOT_BYTES: &[u8] = b"system.forebay.hot_bytes";
const COLD_BYTES: &[u8] = b"system.forebay.cold_bytes";
/// The part of the hot bytes that is on warm drives. It is computed from the extents.
pub(crate) const WARM_BYTES: &[u8] = b"system.forebay.warm_bytes";

/// Whether an xattr is computed from the inode's attributes.
pub(crate) fn is_computed(name: &[u8]) -> bool {
    name == HOT_BYTES || name == COLD_BYTES
}

/// The value of a computed xattr.
pub(crate) fn compute(name: &[u8], attr: &Attr) -> Outcome<Bytes> {
    if attr.kind != FileKind::Regular {
        return Err(Errno::NoData.into());
    }
    let hot_bytes = attr.allocated_bytes.saturating_sub(attr.cold_bytes);
    Ok(if name == HOT_BYTES { hot_bytes } else { attr.cold_bytes }.to_string().into())
}

/// The bytes of the extents that are on warm drives.
pub(crate) fn warm_part(map: &ClusterMap, extents: &[Extent]) -> u64 {
    let warm = extents.iter().filter(|extent| map.extent_class(extent) == Some(DriveClass::Warm));
    warm.map(|extent| extent.range.len).sum()
}

/// The reply to `listxattr`: each name followed by a NUL. Forebay's own state is left out, so that root's copy tools
/// do not carry it to other files.
pub(crate) fn name_list(names: &[Bytes]) -> Bytes {
    let mut list = Vec::new();
    for name in names.iter().filter(|name| !xattr::is_internal(name)) {
        list.extend_from_slice(name);
        list.push(0);
    }
    list.into()
}

/// Refuses a change of Forebay's own state, as from an archive that an earlier release's mount filled. Copy tools
/// skip an attribute that is not supported.
fn check_writable(name: &[u8]) -> Outcome<()> {
    if xattr::is_read_only(name) { Err(Errno::NotSupported.into()) } else { Ok(()) }
}

impl Ops {
    async fn warm_bytes(&self, ino: InodeId) -> Outcome<Bytes> {
        const WINDOW_BYTES: u64 = 16 << 30;
        let map = self.fs.cluster().map().await?;
        if !map.has_warm_drives() {
            return Err(Errno::NoData.into());
        }
        let attr = self.fs.getattr(ino).await?;
        if attr.kind != FileKind::Regular {
            return Err(Errno::NoData.into());
        }
        let (mut bytes, mut next) = (0, (attr.allocated_bytes > attr.cold_bytes).then_some(0));
        while let Some(at) = next {
            let window = ByteRange::between(at, attr.size.min(at.saturating_add(WINDOW_BYTES)));
            let (_, extents) = self.fs.mover().extents_of(ino, window).await?;
            bytes += warm_part(&map, &extents);
            let rest = ByteRange::between(window.end(), attr.size);
            next = if rest.len == 0 { None } else { self.fs.mover().first_data(ino, rest).await? };
        }
        Ok(bytes.to_string().into())
    }

    pub(super) async fn get_xattr(&self, caller: Caller, ino: InodeId, name: &[u8]) -> Outcome<Bytes> {
        if name == WARM_BYTES {
            return self.warm_bytes(ino).await;
        }
        let lacks = name == CAPABILITY && self.negative_xattr_cache.lacks_capability(ino)
            || LISTS.contains(&name) && self.negative_xattr_cache.lacks_lists(ino);
        if lacks {
            return Err(Errno::NoData.into());
        }
        if is_computed(name) {
            return compute(name, &self.fs.getattr(ino).await?);
        }
        self.fs.getxattr(&self.cred(caller), ino, name).await
    }

    pub(super) async fn list_xattrs(&self, caller: Caller, ino: InodeId) -> Outcome<Bytes> {
        Ok(name_list(&self.fs.listxattr(&self.cred(caller), ino).await?))
    }

    pub(super) async fn set_xattr(
        &self,
        caller: Caller,
        ino: InodeId,
        name: &[u8],
        value: &[u8],
        flags: i32,
    ) -> Outcome<()> {
        check_writable(name)?;
        let closed = self.closed_acl(ino, name, value).await?;
        let value = closed.as_deref().unwrap_or(value);
        let set = self.fs.setxattr(&self.cred(caller), ino, name, value, xattr_when(flags)?).await;
        self.negative_xattr_cache.changed(ino);
        set
    }

    pub(super) async fn remove_xattr(&self, caller: Caller, ino: InodeId, name: &[u8]) -> Outcome<()> {
        check_writable(name)?;
        if let Some(closed) = self.closed_acl(ino, name, &[]).await? {
            return self.set_xattr(caller, ino, name, &closed, 0).await;
        }
        // The kernel removes capabilities in the name of any user who changes the file, and checks for itself that an
        // explicit removal is permitted. An immutable file cannot be changed, so it keeps them.
        let is_forced = name == CAPABILITY && !self.fs.getattr(ino).await?.sealed;
        let cred = if is_forced { Cred::ROOT } else { self.cred(caller) };
        let removed = self.fs.removexattr(&cred, ino, name).await;
        self.negative_xattr_cache.changed(ino);
        removed
    }
}
