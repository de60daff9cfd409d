//! `CompleteMultipartUpload`: joins the parts by sharing their data.
//!
//! A quota counts shared data twice, so each part is deleted as soon as it is joined. A plan is stored first. With it, a
//! repeated request goes on where a dead gateway has stopped: a part that is gone has been joined. If the quota has no room
//! for a whole part, its end is moved first and cut off, so a part that is too short has been joined from there on.

use std::time::{Duration, Instant};

use forebay_types::{Errno, LockMode};
use forebay_wire::meta::{SetAttr, XattrWhen};
use s3s::{S3Error, dto};
use serde::{Deserialize, Serialize};

use super::parts::name_of;
use super::{Upload, VERSION};
use crate::bucket::Bucket;
use crate::checksum::{Checksum, etag_of_parts, fields, has_unknown};
use crate::error::{Error, Result, refusal, unless};
use crate::files::ATTEMPTS;
use crate::files::new::NewFile;
use crate::files::source::Source;
use crate::key::Key;
use crate::object::conditions::WriteCondition;
use crate::object::get::etag;
use crate::object::put::OBJECT_MAX_BYTES;
use crate::record::{Object, Record};

/// The file with the plan, in the upload's directory.
pub(super) const PLAN: &str = "plan";
/// The attribute of the upload's directory that names the part which is being moved in pieces. The joined file's size
/// does not show that the start of this part is missing.
const CUT_PART_XATTR: &[u8] = b"user.forebay.s3-cut-part";
const PLAN_MAX_BYTES: u32 = 1 << 20;
/// The smallest part but the last, as in S3.
const PART_MIN_BYTES: u64 = 5 << 20;
/// The most changes of the parts' size that an object's record keeps.
const RUNS_MAX: usize = 100;
/// After this long, the reply begins with blanks, so that the client keeps waiting.
const QUICK: Duration = Duration::from_secs(5);
/// How long a busy cluster may take to credit a deleted part to its quota.
const CREDIT_TIME: Duration = Duration::from_secs(10);
/// How long an idle one takes.
const USUAL_CREDIT_TIME: Duration = Duration::from_secs(2);
/// The smallest piece in which a part is moved.
const PIECE_MIN_BYTES: u64 = 512 << 10;

/// It is stored as JSON.
#[derive(Serialize, Deserialize)]
struct Plan {
    version: u32,
    /// The number and the size of each part.
    parts: Vec<(i32, u64)>,
    /// The object's record.
    record: Record,
}

fn invalid_part(number: i32) -> Error {
    refusal!(InvalidPart, "part {number} is missing, or has another ETag or checksum: upload it again")
}

fn damaged() -> Error {
    refusal!(InvalidPart, "a program has changed the files of this upload: abort it, and begin another")
}

fn runs(sizes: impl Iterator<Item = u64>) -> Vec<(u32, u64)> {
    let mut runs: Vec<(u32, u64)> = Vec::new();
    for size in sizes {
        match runs.last_mut() {
            Some((count, of)) if *of == size => *count += 1,
            _ => runs.push((1, size)),
        }
    }
    if runs.len() > RUNS_MAX { Vec::new() } else { runs }
}

/// The ETag of the object that a list of parts asks for.
fn etag_of(listed: &[dto::CompletedPart]) -> Option<String> {
    etag_of_parts(listed.iter().map(|part| part.e_tag.as_ref().map_or("", dto::ETag::value)))
}

impl Upload {
    async fn make_plan(&self, listed: &mut [dto::CompletedPart]) -> Result<Plan> {
        let (stored, count, mut chosen) = (self.stored_parts().await?, listed.len(), Vec::<(i32, &Object)>::new());
        for (at, given) in listed.iter_mut().enumerate() {
            let number = given.part_number.unwrap_or_default();
            if chosen.last().is_some_and(|(previous, _)| *previous >= number) {
                return Err(refusal!(InvalidPartOrder, "list each part once, in ascending order"));
            }
            let is_meant = |part: &&Object| part.record.etag.as_deref() == given.e_tag.as_ref().map(dto::ETag::value);
            let part = stored.get(&number).filter(is_meant).ok_or_else(|| invalid_part(number))?;
            Checksum::verify(part.record.checksum.as_ref(), fields!(given)).map_err(|_| invalid_part(number))?;
            if part.size() < PART_MIN_BYTES && at + 1 < count {
                return Err(refusal!(
                    EntityTooSmall,
                    "part {number} has less than 5 MiB, which only the last may have"
                ));
            }
            chosen.push((number, part));
        }
        let sum_of = |part: &Object| Some((part.record.checksum.clone()?.value, part.size()));
        let checksum = self.terms.algorithm.map(|algorithm| {
            let sums: Vec<(String, u64)> = chosen.iter().map(|(_, part)| sum_of(part)).collect::<Option<_>>()?;
            let sums: Vec<(&str, u64)> = sums.iter().map(|(value, size)| (value.as_str(), *size)).collect();
            Checksum::of_parts(algorithm, self.terms.is_full, &sums)
        });
        let parts: Vec<(i32, u64)> = chosen.iter().map(|(number, part)| (*number, part.size())).collect();
        let record = Record {
            etag: Some(etag_of(listed).ok_or_else(damaged)?),
            checksum: checksum.map(|checksum| checksum.ok_or_else(damaged)).transpose()?,
            upload: Some(self.id.clone()),
            parts: runs(parts.iter().map(|(_, size)| *size)),
            ..self.terms.record.clone()
        };
        Ok(Plan { version: VERSION, parts, record })
    }

    /// Returns the stored plan, or checks the request and stores a new one.
    async fn plan(
        &self,
        input: &mut dto::CompleteMultipartUploadInput,
        listed: &mut [dto::CompletedPart],
    ) -> Result<Plan> {
        let Bucket { fs, cred, root, .. } = &self.parts;
        if let Some(stored) = fs.read_named(cred, root.ino, PLAN.as_bytes(), PLAN_MAX_BYTES).await? {
            let plan =
                serde_json::from_slice::<Plan>(&stored).ok().filter(|it| it.version == VERSION).ok_or_else(damaged)?;
            let other =
                || refusal!(InvalidPart, "this upload is being completed with other parts: repeat that request");
            return if plan.record.etag == etag_of(listed) { Ok(plan) } else { Err(other()) };
        }
        let plan = self.make_plan(listed).await?;
        let size: u64 = plan.parts.iter().fold(0, |sum, (_, size)| sum.saturating_add(*size));
        if size > OBJECT_MAX_BYTES {
            return Err(refusal!(EntityTooLarge, "an object has at most 5 TiB"));
        }
        if input.mpu_object_size.is_some_and(|given| given != size.cast_signed()) {
            return Err(refusal!(
                InvalidRequest,
                "the parts have {size} bytes, and the request announces another size"
            ));
        }
        if input.checksum_type.is_some() && input.checksum_type != self.terms.checksum_type() {
            return Err(refusal!(InvalidRequest, "the checksum type is not that with which the upload began"));
        }
        Checksum::verify(plan.record.checksum.as_ref(), fields!(input))?;
        let mut file = NewFile::create(&self.parts, "").await?;
        file.append(serde_json::to_vec(&plan).expect("it has only strings as keys").into()).await?;
        file.publish(Key::parse(PLAN)?, Record::default(), &WriteCondition::default()).await?;
        Ok(plan)
    }

    /// Opens the joined file, or creates it. Also returns its size.
    async fn open_joined(&self, key: Key<'_>) -> Result<(NewFile, u64)> {
        let (bucket @ Bucket { fs, cred, .. }, name) = (&self.bucket, self.joined_name());
        if let Some((_, file)) = self.joined().await? {
            fs.open(cred, file.ino, true, true).await?;
            return Ok((NewFile::of(bucket, file.ino), file.size));
        }
        for _ in 0..ATTEMPTS {
            let file = NewFile::create(bucket, key.parent).await?;
            let named = async {
                file.restrict_to(self.source_mode().await?).await?;
                file.restrict_for(key).await?;
                file.link(bucket.lowest_directory(key.parent).await?.ino, &name).await
            };
            match unless(named.await, &[Errno::NoEntry])? {
                Some(true) => return Ok((file, 0)),
                Some(false) => return Err(damaged()),
                // The directory has just lost its last entry, or the object was replaced.
                None => {}
            }
        }
        Err(Errno::NoEntry.into())
    }

    async fn join(&self, key: Key<'_>, plan: &Plan) -> Result<NewFile> {
        let (mut file, joined_bytes) = self.open_joined(key).await?;
        let (mut piece_bytes, cut) = (u64::MAX, self.parts.xattr(self.parts.root.ino, CUT_PART_XATTR).await?);
        for (number, size) in plan.parts.iter().copied() {
            let (name, start) = (name_of(number)?, file.end);
            let end = start.checked_add(size).ok_or_else(damaged)?;
            if self.parts.lookup(self.parts.root.ino, &name).await?.is_none() {
                let is_cut = cut.as_deref() == Some(name.as_bytes());
                file.end = Some(end).filter(|end| *end <= joined_bytes && !is_cut).ok_or_else(damaged)?;
                continue;
            }
            let part = Source::open(&self.parts, Key::parse(&name)?).await?;
            let is_whole = part.object.size() == size && part.object.record.etag.is_some();
            if !(is_whole || (part.object.size() < size && end <= joined_bytes)) {
                return Err(damaged());
            }
            self.move_part(&mut file, (part, &name), &mut piece_bytes).await?;
            file.end = end;
        }
        if file.end < joined_bytes { Err(damaged()) } else { Ok(file) }
    }

    /// Appends a part durably, and deletes it. `piece_bytes` is the most that the quota is known to have room for.
    async fn move_part(
        &self,
        file: &mut NewFile,
        (mut part, name): (Source, &str),
        piece_bytes: &mut u64,
    ) -> Result<()> {
        let (Bucket { fs, cred, root, .. }, start, mut began) = (&self.parts, file.end, Instant::now());
        loop {
            let (ino, size) = (part.object.attr.ino, part.object.size());
            let from = size.saturating_sub(*piece_bytes);
            if from > 0 {
                fs.setxattr(cred, root.ino, CUT_PART_XATTR, name.as_bytes(), XattrWhen::Always).await?;
            }
            file.end = start + from;
            match file.copy(&part, from..size, None).await {
                Ok(()) => {
                    file.sync().await?;
                    part.close().await;
                    if from == 0 {
                        unless(fs.removexattr(cred, root.ino, CUT_PART_XATTR).await, &[Errno::NoData])?;
                        return Ok(fs.unlink(cred, root.ino, name.as_bytes()).await?);
                    }
                    fs.truncate(cred, ino, SetAttr { size: Some(from), ..SetAttr::default() }).await?;
                    (part, began) = (Source::open(&self.parts, Key::parse(name)?).await?, Instant::now());
                }
                Err(error) if error.is(Errno::Quota) || error.is(Errno::NoSpace) => {
                    if began.elapsed() >= USUAL_CREDIT_TIME && size - from > PIECE_MIN_BYTES {
                        *piece_bytes = ((size - from) / 4).next_multiple_of(PIECE_MIN_BYTES);
                        began = Instant::now();
                    } else if began.elapsed() >= CREDIT_TIME {
                        return Err(error);
                    }
                    // Nothing announces that the shards have credited the last piece.
                    tokio::time::sleep(CREDIT_TIME / 40).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// The object of a key, if this upload has made it from these parts.
async fn made_by(bucket: &Bucket, key: Key<'_>, id: &str, listed: &[dto::CompletedPart]) -> Result<Option<Object>> {
    let found = unless(bucket.object(key).await, &[Errno::Access])?.flatten();
    Ok(found.filter(|object| object.record.upload.as_deref() == Some(id) && object.record.etag == etag_of(listed)))
}

async fn finish(bucket: &Bucket, input: &mut dto::CompleteMultipartUploadInput) -> Result<Object> {
    let (path, id) = (input.key.clone(), input.upload_id.clone());
    let key = Key::parse(&path)?;
    let listed = input.multipart_upload.take().and_then(|all| all.parts).filter(|parts| !parts.is_empty());
    let mut listed = listed.ok_or_else(|| refusal!(MalformedXML, "the request lists no part"))?;
    if has_unknown!(input) || listed.iter().any(|part| has_unknown!(part)) {
        return Err(refusal!(InvalidRequest, "the gateway cannot verify this kind of checksum: use CRC32 or SHA256"));
    }
    let locked = async {
        let upload = Upload::find(bucket, &path, &id).await?;
        upload.lock(LockMode::Exclusive).await.map(|lock| (upload, lock))
    };
    let (locked, done) = (locked.await, made_by(bucket, key, &id, &listed).await?);
    if let Some(object) = &done {
        Checksum::verify(object.record.checksum.as_ref(), fields!(input))?;
    }
    let (upload, _lock) = match locked {
        Ok(locked) => locked,
        // The client may have missed the reply to an earlier request.
        Err(error) => return done.ok_or(error),
    };
    let object = match done {
        Some(object) => object,
        None => {
            let condition =
                WriteCondition { if_match: input.if_match.take(), if_none_match: input.if_none_match.take() };
            condition.check(bucket, key).await?;
            let plan = upload.plan(input, &mut listed).await?;
            upload.join(key, &plan).await?.publish(key, plan.record, &condition).await?
        }
    };
    upload.remove().await?;
    Ok(object)
}

async fn reply(
    bucket: Bucket,
    mut input: dto::CompleteMultipartUploadInput,
) -> Result<dto::CompleteMultipartUploadOutput> {
    let object = finish(&bucket, &mut input).await?;
    let mut output = dto::CompleteMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: crate::xml::repeated(input.key),
        e_tag: Some(etag(&object)),
        checksum_type: object.record.checksum.as_ref().map(|checksum| dto::ChecksumType::from_static(checksum.kind())),
        ..Default::default()
    };
    object.record.checksum.iter().for_each(|checksum| checksum.fill(fields!(output)));
    Ok(output)
}

pub async fn complete(
    bucket: Bucket,
    input: dto::CompleteMultipartUploadInput,
) -> Result<dto::CompleteMultipartUploadOutput> {
    let working = tokio::spawn(reply(bucket, input));
    let mut ending = Box::pin(async { working.await.map_err(S3Error::internal_error)?.map_err(S3Error::from) });
    match tokio::time::timeout(QUICK, &mut ending).await {
        Ok(output) => Ok(output?),
        Err(_) => Ok(dto::CompleteMultipartUploadOutput { future: Some(ending), ..Default::default() }),
    }
}
