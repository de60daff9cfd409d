//! Runs one change of a volume at a time. A change may outlast its call: the same call, repeated, gets its result.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use prost::Message;

use crate::grpc::encode;
use crate::status::{Result, status};

/// Shorter than the timeout of Kubernetes's sidecars.
const PATIENCE: Duration = Duration::from_secs(8);

/// A method and its request, encoded again so that equal requests have equal bytes.
type Call = (String, Vec<u8>);
type Running = Shared<BoxFuture<'static, Result<Vec<u8>>>>;

pub fn call(method: &str, request: &impl Message) -> Call {
    (method.to_owned(), request.encode_to_vec())
}

/// The changes whose results no call has taken, by volume.
#[derive(Default)]
pub struct Work(Mutex<HashMap<String, (Call, Running)>>);

impl Work {
    fn all(&self) -> MutexGuard<'_, HashMap<String, (Call, Running)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn run<T: Message>(
        &self,
        subject: String,
        call: Call,
        change: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<Vec<u8>> {
        let busy = || status!(Aborted, "{subject} is still being filled or changed; this call can be repeated");
        let running = {
            let mut all = self.all();
            match all.get(&subject) {
                Some((other, running)) if *other == call => running.clone(),
                Some((_, running)) if running.clone().now_or_never().is_none() => return Err(busy()),
                _ => {
                    let task = tokio::spawn(async { encode(change.await) });
                    let running = task
                        .map(|ended| ended.unwrap_or_else(|error| Err(status!(Internal, "{error}"))))
                        .boxed()
                        .shared();
                    all.insert(subject.clone(), (call, running.clone()));
                    running
                }
            }
        };
        let result = tokio::time::timeout(PATIENCE, running).await.map_err(|_| busy())?;
        let mut all = self.all();
        if all.get(&subject).is_some_and(|(_, running)| running.peek().is_some()) {
            all.remove(&subject);
        }
        result.map_err(|status| status.about(&subject))
    }
}
