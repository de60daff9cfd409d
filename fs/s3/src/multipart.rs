//! Multipart uploads. Each is a private directory `.forebay-s3/ID` at the top of its bucket, with a file for each part.
//!
//! The gateway creates that directory for the user, who may be allowed to write only further down.

pub mod complete;
pub mod list;
pub mod parts;
pub mod sweep;

use forebay_client::wall_clock;
use forebay_types::{Attr, Cred, Errno, FileKind, LockMode, to_hex};
use forebay_wire::meta::{SetAttr, XattrWhen};
use s3s::S3Request;
use s3s::dto;
use serde::{Deserialize, Serialize};

use crate::bucket::{ABSENT, Bucket};
use crate::checksum::Algorithm;
use crate::error::{Error, Result, refusal, unless};
use crate::files::ATTEMPTS;
use crate::files::lock::Lock;
use crate::files::new::NewFile;
use crate::key::{HIDDEN, Key};
use crate::object::put::directory_with_data;
use crate::record::Record;

/// The attribute of an upload's directory.
const XATTR: &[u8] = b"user.forebay.s3-upload";
/// It also gets an attribute with this prefix and the mode of each object that a part is copied from.
const SOURCE_MODE_XATTR: &str = "user.forebay.s3-source-mode-";
const VERSION: u32 = 1;
/// An id has 16 hexadecimal digits of its time, so that ids sort by age, and 32 random ones.
const ID_DIGITS: usize = 48;

/// What the request that began an upload has asked for. It is stored as JSON.
#[derive(Clone, Serialize, Deserialize)]
struct Terms {
    version: u32,
    key: String,
    algorithm: Option<Algorithm>,
    /// Whether the checksum is that of the whole object, and not that of its parts' checksums.
    is_full: bool,
    #[serde(default)]
    is_private: bool,
    /// The headers and the tags.
    record: Record,
}

struct Upload {
    id: String,
    terms: Terms,
    /// The bucket that it is in.
    bucket: Bucket,
    /// Its directory, as a bucket of parts.
    parts: Bucket,
}

fn no_such_upload() -> Error {
    refusal!(NoSuchUpload, "there is no such upload: it is complete, aborted or another user's, or was idle for 7 days")
}

fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The directory of all uploads, if there is one.
async fn home(bucket: &Bucket) -> Result<Option<Attr>> {
    Ok(bucket.lookup(bucket.root.ino, HIDDEN).await?.filter(|found| found.kind == FileKind::Directory))
}

impl Terms {
    fn checksum_type(&self) -> Option<dto::ChecksumType> {
        self.algorithm.map(|_| dto::ChecksumType::from_static(if self.is_full { "FULL_OBJECT" } else { "COMPOSITE" }))
    }

    fn algorithm_name(&self) -> Option<dto::ChecksumAlgorithm> {
        self.algorithm.map(|algorithm| dto::ChecksumAlgorithm::from_static(algorithm.name()))
    }
}

impl Upload {
    /// Reads the upload in a directory of the user of `bucket`.
    async fn read(bucket: &Bucket, id: &str, dir: Attr) -> Result<Option<Self>> {
        if dir.kind != FileKind::Directory || dir.uid != bucket.cred.uid {
            return Ok(None);
        }
        let stored = unless(bucket.xattr(dir.ino, XATTR).await, &[Errno::NoEntry, Errno::Access])?.flatten();
        let terms =
            stored.and_then(|bytes| serde_json::from_slice::<Terms>(&bytes).ok()).filter(|it| it.version == VERSION);
        let Some(terms) = terms else { return Ok(None) };
        let (parts, mut bucket) = (bucket.below(dir), bucket.clone());
        bucket.is_private = terms.is_private;
        Ok(Some(Self { id: id.into(), terms, bucket, parts }))
    }

    async fn find(bucket: &Bucket, key: &str, id: &str) -> Result<Self> {
        let home = home(bucket).await?.filter(|_| is_id(id)).ok_or_else(no_such_upload)?;
        let dir = bucket.lookup(home.ino, id).await?.ok_or_else(no_such_upload)?;
        Self::read(bucket, id, dir).await?.filter(|upload| upload.terms.key == key).ok_or_else(no_such_upload)
    }

    /// Parts are stored under a shared lock. Completing and aborting take an exclusive one.
    async fn lock(&self, mode: LockMode) -> Result<Lock> {
        let lock = unless(Lock::take(&self.bucket.fs, self.parts.root.ino, "", mode).await, &[Errno::NoEntry])?;
        Self::find(&self.bucket, &self.terms.key, &self.id).await?;
        lock.ok_or_else(no_such_upload)
    }

    async fn note_source(&self, mode: u16) -> Result<()> {
        let (Bucket { fs, cred, root, .. }, name) = (&self.parts, format!("{SOURCE_MODE_XATTR}{:o}", mode & 0o044));
        let noted = unless(fs.setxattr(cred, root.ino, name.as_bytes(), b"", XattrWhen::Always).await, &ABSENT)?;
        noted.ok_or_else(no_such_upload)
    }

    /// The rights that all sources of its parts give.
    async fn source_mode(&self) -> Result<u16> {
        let names = self.parts.fs.listxattr(&self.parts.cred, self.parts.root.ino).await?;
        let mode =
            |name: &[u8]| u16::from_str_radix(str::from_utf8(name).ok()?.strip_prefix(SOURCE_MODE_XATTR)?, 8).ok();
        Ok(names.iter().filter_map(|name| mode(name)).fold(0o777, |all, mode| all & mode))
    }

    /// The name of the file in which the parts are joined. It is in the lowest directory of the key that exists, so that
    /// it has the group, the ACL and the quota of the object.
    fn joined_name(&self) -> String {
        format!("{HIDDEN}-{}", self.id)
    }

    /// The directory with that file, and the file.
    async fn joined(&self) -> Result<Option<(Attr, Attr)>> {
        for dir in self.bucket.walk(Key::parse(&self.terms.key)?.parent).await? {
            let found = self.bucket.lookup(dir.ino, &self.joined_name()).await?;
            if let Some(file) = found.filter(|file| file.kind == FileKind::Regular && file.uid == self.bucket.cred.uid)
            {
                return Ok(Some((dir, file)));
            }
        }
        Ok(None)
    }

    /// Deletes all its files. The caller has the exclusive lock.
    async fn remove(&self) -> Result<()> {
        if let Some((dir, _)) = self.joined().await? {
            unless(self.bucket.fs.unlink(&self.bucket.cred, dir.ino, self.joined_name().as_bytes()).await, &ABSENT)?;
            let parent = Key::parse(&self.terms.key)?.parent;
            self.bucket.prune(parent, &self.bucket.walk(parent).await?).await?;
        }
        remove_directory(&self.bucket, &self.id, &self.parts.root).await
    }
}

/// Deletes an upload's directory. Its files are deleted with the ids of `bucket`.
async fn remove_directory(bucket: &Bucket, id: &str, dir: &Attr) -> Result<()> {
    let (Bucket { fs, cred, .. }, root) = (bucket, Cred::ROOT);
    for entry in unless(fs.list(cred, dir.ino).await, &ABSENT)?.unwrap_or_default() {
        unless(fs.unlink(cred, dir.ino, &entry.name).await, &ABSENT)?;
    }
    let Some(home) = home(&bucket.as_user(Cred::ROOT)).await? else { return Ok(()) };
    unless(fs.rmdir(&root, home.ino, id.as_bytes()).await, &ABSENT)?;
    // The owner of the bucket's directory could not delete it with that of the gateway in it.
    let stays = [Errno::NotEmpty, Errno::NoEntry, Errno::NotDirectory];
    unless(fs.rmdir(&root, bucket.root.ino, HIDDEN.as_bytes()).await, &stays).map(drop)
}

async fn make_directory(bucket: &Bucket, id: &str, terms: &Terms) -> Result<()> {
    let (fs, root) = (&bucket.fs, Cred::ROOT);
    let home = match home(bucket).await? {
        Some(home) => home,
        None => {
            let made = fs.make_dir(&root, bucket.root.ino, HIDDEN.as_bytes(), 0o711).await?;
            // A default ACL may have taken bits away.
            fs.set(&root, made.ino, SetAttr { mode: Some(0o711), ..SetAttr::default() }).await?
        }
    };
    let dir = fs.make_dir(&root, home.ino, id.as_bytes(), 0o700).await?.ino;
    fs.quota().charge_like(dir, bucket.lowest_directory(Key::parse(&terms.key)?.parent).await?.ino).await?;
    let stored = serde_json::to_vec(terms).expect("it has only strings as keys");
    fs.setxattr(&root, dir, XATTR, &stored, XattrWhen::Always).await?;
    let owned =
        SetAttr { uid: Some(bucket.cred.uid), gid: Some(bucket.cred.gid), mode: Some(0o700), ..SetAttr::default() };
    Ok(fs.set(&root, dir, owned).await.map(drop)?)
}

pub async fn create(
    bucket: Bucket,
    request: S3Request<dto::CreateMultipartUploadInput>,
) -> Result<dto::CreateMultipartUploadOutput> {
    let (record, input) = (Record::of_request(&request.headers)?, request.input);
    let bucket = bucket.with_acl(&request.headers);
    let key = Key::parse(&input.key)?;
    if key.is_directory {
        return Err(directory_with_data());
    }
    let algorithm = input.checksum_algorithm.map(|it| Algorithm::named(it.as_str())).transpose()?;
    let is_full = match (input.checksum_type.as_ref().map(|it| it.as_str()), algorithm) {
        (None, _) => algorithm == Some(Algorithm::Crc64Nvme),
        (Some("COMPOSITE"), Some(algorithm)) if algorithm != Algorithm::Crc64Nvme => false,
        (Some("FULL_OBJECT"), Some(algorithm)) if algorithm.crc().is_some() => true,
        (Some(other), _) => {
            return Err(refusal!(InvalidRequest, "the checksum type {other:?} does not go with this algorithm"));
        }
    };
    // Only a user who could create the object may store parts.
    drop(NewFile::create(&bucket, key.parent).await?);
    let (now, mut random) = (wall_clock(), [0; 16]);
    getrandom::fill(&mut random)
        .map_err(|error| refusal!(InternalError, "the gateway has no random numbers: {error}"))?;
    let id = format!("{:08x}{:08x}{}", now.secs as u32, now.nanos, to_hex(&random));
    let terms =
        Terms { version: VERSION, key: input.key.clone(), algorithm, is_full, is_private: bucket.is_private, record };
    for _ in 0..ATTEMPTS {
        // Otherwise the last upload has just ended, and taken the directory of all with it.
        if unless(make_directory(&bucket, &id, &terms).await, &[Errno::NoEntry])?.is_some() {
            return Ok(dto::CreateMultipartUploadOutput {
                bucket: Some(input.bucket),
                key: crate::xml::repeated(input.key),
                upload_id: Some(id),
                checksum_algorithm: terms.algorithm_name(),
                checksum_type: terms.checksum_type(),
                ..Default::default()
            });
        }
    }
    Err(Errno::NoEntry.into())
}

pub async fn abort(bucket: &Bucket, key: &str, id: &str) -> Result<()> {
    let upload = Upload::find(bucket, key, id).await?;
    let _lock = upload.lock(LockMode::Exclusive).await?;
    upload.remove().await
}
