//! Object stores that differ from Amazon's, fail, or hand out credentials, played by a mock on 127.0.0.1.

mod credentials;
mod reads;
mod trials;
mod writes;

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_object::{ObjectMeta, PutMode, Tier};
use forebay_s3_server::Mock;
use forebay_types::ByteRange;
use forebay_wire::store::{Endpoint, Secret, StoreAuth, StoreSettings};
use forebay_wire::tier::TierError;
use futures::stream::{self, TryStreamExt};

/// Three parts.
const LARGE: usize = 17 * 1024 * 1024;

fn keys(access_key: &str, token: &str) -> StoreAuth {
    let secret = |text: &str| Secret(text.to_owned());
    StoreAuth::Keys { access_key: secret(access_key), secret_key: secret("hush"), session_token: secret(token) }
}

fn settings(mock: &Mock) -> StoreSettings {
    let endpoints = mock.endpoints.iter().map(|url| Endpoint { url: url.clone(), weight: 1 }).collect();
    StoreSettings { endpoints, auth: keys("dummy", ""), ..StoreSettings::default() }
}

fn open(mock: &Mock) -> Tier {
    Tier::open_with("s3://b", &settings(mock), None).unwrap()
}

fn pattern(len: usize) -> Vec<u8> {
    let mut data = Vec::from_iter(0..=250).repeat(len / 251 + 1);
    data.truncate(len);
    data
}

async fn create(tier: &Tier, key: &str, len: usize) -> Result<ObjectMeta, TierError> {
    tier.put(key, stream::iter([Ok(pattern(len).into())]), Some(len as u64), PutMode::Create, None).await
}

async fn read(tier: &Tier, object: &ObjectMeta) -> Result<Bytes, TierError> {
    tier.get_range(&object.key, &object.etag, ByteRange::new(0, object.size_bytes)).await
}

async fn list(tier: &Tier, prefix: &str) -> Result<Vec<ObjectMeta>, TierError> {
    tier.list(prefix, None).try_collect().await
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
