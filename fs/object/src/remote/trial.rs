//! Tries a store for `forebay fs tier attach`, `update` and `check`.
//!
//! A store that nothing can work with is an error: wrong credentials, region or certificate, a missing bucket, or no
//! endpoint that responds. Anything less is reported, because a read-only key or a policy that grants only some
//! prefixes can be intended.

use std::sync::Arc;
use std::time::Duration;

use forebay_types::ByteRange;
use forebay_wire::store::{StoreReport, StoreSettings, Trial};
use forebay_wire::tier::TierError;
use futures::future::{FutureExt, join_all};
use object_store::PutPayload;
use object_store::path::Path;
use tokio::time::timeout;

use super::fault::{Cause, Fault};
use super::settings::Kind;
use super::upload::{Conditional, SmallObject};
use super::{RemoteTier, TRIAL_NAME, lock, random_name};
use crate::UserMetadata;

const LIST_TIMEOUT: Duration = Duration::from_secs(12);
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const CONTENT: &[u8] = b"Forebay wrote this object to test the store. It can be deleted.\n";

fn trial(name: &str, problem: Option<String>) -> Trial {
    Trial { name: name.to_owned(), problem }
}

fn outcome<T>(name: &str, result: &Result<T, TierError>, consequence: &str) -> Trial {
    let reason = |error: &TierError| match error {
        TierError::Forbidden { reason, .. }
        | TierError::Rejected { reason, .. }
        | TierError::Unavailable { reason, .. } => reason.clone(),
        other => other.to_string(),
    };
    trial(name, result.as_ref().err().map(|error| format!("{}; {consequence}", reason(error))))
}

impl RemoteTier {
    pub(crate) async fn try_out(
        self: Arc<Self>,
        settings: &StoreSettings,
        write: bool,
    ) -> Result<StoreReport, TierError> {
        let mut gateways = Vec::new();
        for endpoint in settings.endpoints.iter().filter(|_| settings.endpoints.len() > 1) {
            let alone = StoreSettings { endpoints: vec![endpoint.clone()], ..settings.clone() };
            gateways.push(Arc::new(Self::open(&self.url(""), &alone, None)?));
        }
        if gateways.is_empty() {
            gateways.push(self.clone());
        }
        let listings = join_all(gateways.iter().map(|gateway| gateway.try_list().boxed()).collect::<Vec<_>>()).await;
        let (mut report, mut up, mut outage, mut denial) = (StoreReport::default(), Vec::new(), None, None);
        for (gateway, listed) in gateways.into_iter().zip(listings) {
            let (url, mut problem) = (gateway.endpoint(), None);
            match listed {
                Ok(()) => up.push(gateway),
                Err(fault) if fault.cause == Cause::Denied => {
                    denial = Some(self.explain("", fault));
                    up.push(gateway);
                }
                Err(fault) => {
                    problem = Some(fault.text.clone());
                    let error = self.explain("", Fault { text: format!("{url}: {}", fault.text), ..fault });
                    if !error.is_transient() {
                        return Err(error);
                    }
                    outage = Some(error);
                }
            }
            report.endpoints.push(trial(&url, problem));
        }
        if let Some(error) = outage.filter(|_| up.is_empty()) {
            return Err(error);
        }
        let listed = denial.map_or(Ok(()), Err);
        let mut consequence = "only prefixes that the store's policy grants can be staged".to_owned();
        if self.root.kind == Kind::S3 && !settings.requester_pays() {
            // Such a bucket gives no other error.
            consequence += " (a Requester Pays bucket needs --requester-pays)";
        }
        report.features.push(outcome("list", &listed, &consequence));
        if let Some((first, others)) = up.split_first().filter(|_| write) {
            match timeout(WRITE_TIMEOUT, first.try_writes(others, &mut report.features)).await {
                Ok(tried) => tried?,
                Err(_) => return Err(self.explain("", silent(WRITE_TIMEOUT))),
            }
        }
        Ok(report)
    }

    fn endpoint(&self) -> String {
        self.connection().backends[0].url.clone()
    }

    async fn try_list(&self) -> Result<(), Fault> {
        match timeout(LIST_TIMEOUT, self.first_page(&self.root.key_prefix(""))).await {
            Ok(Err(fault)) if fault.cause == Cause::Missing => Err(Fault { cause: Cause::NoBucket, ..fault }),
            Ok(listed) => listed.map(drop),
            Err(_) => Err(silent(LIST_TIMEOUT)),
        }
    }

    /// Writes, reads and deletes a small object. It writes none that it would not be allowed to delete.
    async fn try_writes(self: &Arc<Self>, others: &[Arc<Self>], features: &mut Vec<Trial>) -> Result<(), TierError> {
        let key = &format!("{TRIAL_NAME}-{}", random_name().map_err(|fault| self.explain("", fault))?);
        let read_only = "results and evicted data cannot be written to the tier's root";
        let undeletable = "evicted data that is no longer needed stays in the tier";
        // The upload has a key of its own, because Azurite takes an unfinished blob for an existing one.
        let (may_delete, multipart) = (self.delete_one(key).await, self.try_upload(TRIAL_NAME).await);
        if may_delete.is_err() {
            features.extend([outcome("write", &multipart, read_only), outcome("delete", &may_delete, undeletable)]);
            return Ok(());
        }
        let metadata = UserMetadata::from([("forebaytrial".to_owned(), "1".to_owned())]);
        let object =
            SmallObject { path: &self.path(key)?, data: PutPayload::from_static(CONTENT), metadata: &metadata };
        let written = self.create(&object).await.map_err(|fault| self.explain(key, fault));
        features.push(outcome("write", &written, read_only));
        let Ok(etag) = written else { return Ok(()) };
        features.push(outcome("multipart", &multipart, "files above 8 MiB cannot be written"));
        let etag = self.test_condition(&object, etag).await;
        let conditional = lock(&self.connection().conditions).known();
        let unconditional = "the store does not enforce them; Forebay looks for a key before it writes, so only two \
                             simultaneous writers of one key can overwrite each other";
        let problem = (conditional != Some(Conditional::Enforced)).then(|| unconditional.to_owned());
        features.push(trial("conditional_write", problem));
        let read = self.get(key, &etag, ByteRange::between(1, CONTENT.len() as u64)).await.and_then(|(data, found)| {
            let differs = || TierError::Verify { url: self.url(key), reason: "it has other bytes".to_owned() };
            if data == CONTENT[1..] { Ok(found) } else { Err(differs()) }
        });
        features.push(outcome("read", &read, "inputs cannot be staged, nor results verified"));
        let mut shared = Ok(());
        if let Ok(found) = read {
            let kept = found.metadata.contains_key("forebaytrial");
            features.push(trial("metadata", (!kept).then(|| "the store drops user-defined metadata".to_owned())));
            shared = self.check_shared(others, key).await;
        }
        if self.keeps_versions(object.path).await {
            let problem = "the bucket keeps the versions of deleted objects, so keep= and the removal of evicted data \
                           free no space; give it a lifecycle rule that expires old versions";
            features.push(trial("freeing_space", Some(problem.to_owned())));
        }
        features.push(outcome("delete", &self.delete_one(key).await, undeletable));
        shared
    }

    /// Whether an object has a version id. On Google, every object has one.
    async fn keeps_versions(&self, path: &Path) -> bool {
        self.root.kind != Kind::Gcs
            && self.fetch(path, None).await.is_ok_and(|found| found.meta.version.is_some_and(|id| id != "null"))
    }

    /// Checks that the other endpoints have an object that was written through this one.
    async fn check_shared(&self, others: &[Arc<Self>], key: &str) -> Result<(), TierError> {
        for other in others {
            if let Err(TierError::Missing { .. }) = other.head(key).await {
                let (one, other) = (self.endpoint(), other.endpoint());
                let reason = format!("an object written to {one} is not at {other}: give only gateways of one store");
                return Err(TierError::Rejected { url: self.url(""), reason });
            }
        }
        Ok(())
    }
}

fn silent(limit: Duration) -> Fault {
    Fault::new(Cause::Unreachable, &format!("no response within {} s", limit.as_secs()))
}
