//! The loop's part in datasets: runs their effects and answers `forebay dataset`.

use forebay_control::dataset::DatasetRequest;
use forebay_control::stager::{Refusal, StagerReply};
use tokio::sync::{oneshot, watch};

use super::{Daemon, Event, Handle, replicated};
use crate::audit::Change;
use crate::core::Input;
use crate::core::datasets::{DatasetAction, DatasetEffect, DatasetInput};

/// A request of `forebay dataset`, with its caller's user and group.
pub(super) struct Call {
    caller: (u32, u32),
    request: DatasetRequest,
    reply: oneshot::Sender<StagerReply>,
}

impl Handle {
    /// Serves a dataset request of an authenticated user.
    pub async fn datasets(&self, uid: u32, gid: u32, request: DatasetRequest) -> StagerReply {
        let (reply, replied) = oneshot::channel();
        // If the loop has ended, the call is dropped with its sender.
        let _ = self.requests.send(Event::Datasets(Call { caller: (uid, gid), request, reply })).await;
        replied.await.unwrap_or_else(|_| {
            let text = "the stager is stopping; try again".into();
            StagerReply::Refused(Refusal { exit_code: 8, code: "E-STOPPING".into(), text })
        })
    }
}

impl Daemon {
    pub(super) fn answer_datasets(&mut self, Call { caller, request, reply }: Call) {
        let change = Change::of_dataset(&request);
        let applied = self.core.request_datasets(self.clock.now(), caller, request);
        self.step(Input::Tick);
        let has_changed = change.is_some() && applied.is_ok();
        self.record_change(caller.0, change.filter(|_| has_changed));
        let told = match applied {
            Ok(target) => StagerReply::Dataset(self.core.list_datasets(self.clock.now(), caller.0, target.as_deref())),
            Err(refusal) => StagerReply::Refused(refusal),
        };
        if has_changed {
            self.acknowledgements.push(Box::new(|| drop(reply.send(told))))
        } else {
            drop(reply.send(told))
        }
    }

    pub(super) fn perform_for_dataset(&mut self, effect: DatasetEffect) {
        let (target, action) = match effect {
            DatasetEffect::Perform(target, action) => (target, *action),
            DatasetEffect::Cancel(target) => {
                if let Some(stop) = self.dataset_stops.get(&target) {
                    let _ = stop.send(true);
                }
                return;
            }
            DatasetEffect::Store(_) | DatasetEffect::Forget(_) => return,
        };
        if let DatasetAction::Run { step, dataset, .. } = &action {
            tracing::info!(dataset = %dataset.id, uri = ?dataset.source.uri, ?step, "dataset task starts");
        }
        let (stop, stopped) = watch::channel(false);
        self.dataset_stops.insert(target, stop);
        let (performer, events) = (self.performer.clone(), self.events.clone());
        let barrier = matches!(action, DatasetAction::Run { .. } | DatasetAction::ListLink(_) | DatasetAction::Show(_))
            .then(|| self.journal.barrier());
        tokio::spawn(async move {
            let event = |input| Event::Input(Input::Dataset(input));
            // Drop the progress report if the queue is full; a newer one will follow.
            let report = |progress| {
                let _ = events.try_send(event(DatasetInput::Progress(target, progress)));
            };
            let answer = match replicated(barrier).await {
                Ok(()) => performer.perform_for_dataset(action, stopped, report).await,
                Err(problem) => Err(problem),
            };
            if let Err(problem) = &answer {
                tracing::info!(?target, code = problem.code, "{}", problem.text);
            }
            let _ = events.send(event(DatasetInput::Answer(target, answer))).await;
        });
    }
}
