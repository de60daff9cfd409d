//! The errors that protocol 21 lacks. It sends them as older variants, with a fixed text in their reasons.

use super::{Progress, TaskState, TierError, TierReply};

pub(super) const DAMAGED: &str = "its bytes differ from the hash in its manifest, in its store or of an earlier read";
const TIER_FAULT: &str = "; the tier itself is not working, see 'forebay alerts'";

pub(super) fn tier_fault(url: &str, reason: &str, is_denial: bool) -> TierError {
    let (url, reason) = (url.to_owned(), format!("{reason}{TIER_FAULT}"));
    if is_denial { TierError::Forbidden { url, reason } } else { TierError::Rejected { url, reason } }
}

impl TierReply {
    /// Converts the reply for a peer of protocol 21.
    #[must_use]
    pub fn downgraded(self) -> Self {
        self.map_error(|error| match error {
            TierError::Damaged { url } => TierError::Verify { url, reason: DAMAGED.into() },
            TierError::TierFault { url, reason, is_denial } => tier_fault(&url, &reason, is_denial),
            other => other,
        })
    }

    /// Converts a reply that may come from a peer of protocol 21.
    #[must_use]
    pub fn upgraded(self) -> Self {
        self.map_error(|error| {
            let is_denial = matches!(error, TierError::Forbidden { .. });
            match error {
                TierError::Verify { url, reason } if reason == DAMAGED => TierError::Damaged { url },
                TierError::Forbidden { url, reason } | TierError::Rejected { url, reason }
                    if reason.ends_with(TIER_FAULT) =>
                {
                    TierError::TierFault { url, reason: reason.trim_suffix(TIER_FAULT).into(), is_denial }
                }
                other => other,
            }
        })
    }

    /// Neither error is transient, so a task never retries it.
    fn map_error(mut self, convert: impl FnOnce(TierError) -> TierError) -> Self {
        if let Self::Error(error)
        | Self::Progress(Progress { state: TaskState::Failed(error), .. })
        | Self::Share { progress: Progress { state: TaskState::Failed(error), .. }, .. } = &mut self
        {
            *error = convert(error.clone());
        }
        self
    }
}

#[cfg(test)]
#[path = "previous_tests.rs"]
mod tests;
