//! A user's decisions about results: `forebay job redirect`, `discard` and `keep`.

use forebay_control::stager::{Amendment, Refusal};
use forebay_directive::{Output, Uri};

use crate::core::Core;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::reconciler::Reconciler;
use crate::core::record::{OutputState, Record, Stage};
use crate::core::stages::plan::{substitutions, user_problem};

fn refusal(code: &str, text: String) -> Refusal {
    Refusal { exit_code: 2, code: code.into(), text }
}

impl Record {
    /// Whether the user has discarded this attempt's results.
    pub(in crate::core) fn is_discarded(&self) -> bool {
        self.user.discarded == Some(self.attempt) && self.stage >= Stage::Outgoing
    }

    /// Whether the job has ended without this output having been delivered as it asked.
    fn is_undelivered(&self, index: usize) -> bool {
        let output = &self.outputs[index];
        matches!(output.state, OutputState::Selected | OutputState::Parked | OutputState::Dropped)
            || (self.stage == Stage::Done && self.skipped_for_ending(output))
    }

    /// Returns the index of the output to redirect, and its new destination.
    fn redirection(&self, output: Option<&str>, destination: &str) -> Result<(usize, String), Refusal> {
        let job = self.key.job;
        let path = |index: usize| self.outputs[index].shown_path();
        let is_open = |index: &usize| match self.before_ready() {
            true => self.outputs[*index].copy.is_none() && (output.is_some() || self.outputs[*index].probed.is_none()),
            false => self.is_undelivered(*index),
        };
        let open: Vec<usize> = (0..self.outputs.len()).filter(is_open).collect();
        let is_named = |index: &usize| output.is_none_or(|name| name == path(*index) || name.parse() == Ok(index + 1));
        let index = match open.iter().copied().filter(is_named).collect::<Vec<_>>()[..] {
            [index] => index,
            _ if open.is_empty() => {
                return Err(refusal("E-REDIRECT-NOTHING", format!("job {job} has no undelivered output")));
            }
            _ => {
                let choices: Vec<String> =
                    open.iter().map(|at| format!("--out {} for {}", at + 1, path(*at))).collect();
                let text = format!("choose one of the undelivered outputs of job {job}: {}", choices.join(", "));
                return Err(refusal("E-REDIRECT-WHICH", text));
            }
        };
        let invalid = |reason: String| refusal("E-DIR-VALUE", format!("destination {destination:?}: {reason}"));
        let uri = Uri::parse(destination).map_err(|error| invalid(error.to_string()))?;
        let uri = uri.resolve(&substitutions(&self.seen)).map_err(|error| invalid(error.to_string()))?.to_string();
        if self
            .outputs
            .iter()
            .enumerate()
            .any(|(other, output)| other != index && output.copy.is_none() && output.uri == uri)
        {
            return Err(invalid("another output of the job goes there; choose a place of its own".into()));
        }
        Ok((index, uri))
    }
}

impl Core {
    /// Whether the job's scratch exists and its removal has not begun.
    pub(in crate::core) fn has_scratch(&self, record: &Record) -> bool {
        let failed_removal = record.retries.iter().any(|retry| retry.slot == Slot::Remove);
        let is_removing = failed_removal || self.live.runs(&record.key, Slot::Remove);
        record.view.exists && record.stage <= Stage::Done && !is_removing && !record.is_discarded()
    }

    /// Returns the bytes per second at which the known jobs' inputs were recalled, if any were.
    pub fn recall_rate(&self) -> Option<u64> {
        use forebay_control::stager::JobPhase::{Ready, Staging};
        let (mut bytes, mut elapsed_ms) = (0_u128, 0_u128);
        for record in self.records() {
            let recalled: u64 = record.inputs.iter().map(|input| input.recalled_bytes).sum();
            if let (Some(from), Some(to), 1..) = (record.entered(Staging), record.entered(Ready), recalled)
                && to > from
            {
                bytes += u128::from(recalled);
                elapsed_ms += u128::from(to - from);
            }
        }
        (bytes * 1000).checked_div(elapsed_ms).map(|rate| u64::try_from(rate).unwrap_or(u64::MAX).max(1))
    }

    /// Checks that an amendment can be applied to the job now.
    pub fn may_amend(&self, record: &Record, amendment: &Amendment) -> Result<(), Refusal> {
        let job = record.key.job;
        let has_ended = matches!(record.stage, Stage::Outgoing | Stage::Done);
        let is_blocked = record.before_ready() && record.blocked.is_some();
        match amendment {
            Amendment::Redirect { output, destination } if is_blocked || (has_ended && self.has_scratch(record)) => {
                record.redirection(output.as_deref(), destination).map(drop)
            }
            Amendment::Keep { seconds } if *seconds > self.policy.max_keep_s => {
                let most = forebay_directive::print_duration(self.policy.max_keep_s);
                Err(refusal(
                    "E-DIR-VALUE",
                    format!("a scratch can be kept for at most {most} after its job; move the files to a workspace"),
                ))
            }
            Amendment::Keep { .. } if record.stage < Stage::Outgoing || self.has_scratch(record) => Ok(()),
            Amendment::Discard if has_ended && self.has_scratch(record) => Ok(()),
            _ if record.stage < Stage::Outgoing => {
                let text = format!("job {job} has not ended; wait for it with: forebay job wait {job} --for out");
                Err(refusal("E-JOB-ACTIVE", text))
            }
            _ => Err(refusal("E-JOB-GONE", format!("the scratch of job {job} has been removed"))),
        }
    }

    pub(in crate::core) fn amend(
        &mut self,
        now: Millis,
        key: &JobKey,
        amendment: Amendment,
        effects: &mut Vec<Effect>,
    ) {
        if self.records.get(key).is_none_or(|record| self.may_amend(record, &amendment).is_err()) {
            return;
        }
        self.touch(now, key, effects, |reconciler| match amendment {
            Amendment::Redirect { output, destination } => reconciler.redirect(output.as_deref(), &destination),
            Amendment::Discard => reconciler.discard(),
            Amendment::Keep { seconds } => reconciler.keep(seconds),
        });
    }
}

impl Reconciler<'_> {
    fn redirect(&mut self, output: Option<&str>, destination: &str) {
        let Ok((index, uri)) = self.record.redirection(output, destination) else { return };
        let before_ready = self.record.before_ready();
        let output = &mut self.record.outputs[index];
        if output.is_drop_box_check() {
            output.marker = Output::DEFAULT_MARKER.into();
        }
        if before_ready {
            output.probed = None;
        }
        let named = output.redirected_from.take().unwrap_or_else(|| output.uri.clone());
        output.redirected_from = (!named.is_empty() && named != uri).then_some(named);
        output.uri = uri;
        if let Some(copy) = &mut output.copy {
            copy.line = None;
            // At a place of its own, a failed generation overtakes no newer one.
            if output.checkpoint.is_some() && output.state == OutputState::Dropped && !copy.is_periodic {
                output.state = OutputState::Parked;
            }
        }
        self.try_again_with(Some(index));
    }

    fn discard(&mut self) {
        self.abandon();
        let problem = user_problem("E-OUT-DISCARDED", "its user discarded it", "run the job again if you need it");
        for index in 0..self.record.outputs.len() {
            if self.record.is_undelivered(index) {
                self.record.outputs[index].state = OutputState::Dropped;
                self.record.outputs[index].problem = Some(problem.clone());
            }
        }
        self.record.stage_out.drop_box_checked = true;
        self.record.user.discarded = Some(self.record.attempt);
        self.record.user.keep_until_ms = None;
        if self.record.stage == Stage::Done {
            self.record.stage_out.remove_at_ms = Some(self.now);
        }
    }

    fn keep(&mut self, seconds: u64) {
        let limit = self.record.run.ended_ms.unwrap_or(self.now).saturating_add(self.policy.max_keep_s * 1000);
        let until = Some(self.now.saturating_add(seconds * 1000).min(limit)).max(self.record.user.keep_until_ms);
        self.record.user.keep_until_ms = until;
        if self.record.stage == Stage::Done {
            self.record.stage_out.remove_at_ms = self.record.stage_out.remove_at_ms.max(until);
        }
    }
}

#[cfg(test)]
#[path = "amend_tests.rs"]
mod tests;
