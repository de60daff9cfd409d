//! Applies the replies, failures and progress reports of effects to the records.

use forebay_control::view::ControlFile;
use forebay_directive::{Gate, OnError};
use forebay_wire::tier::Progress;

use crate::core::effect::{Answer, Effect, EffectId, Failure, Slot};
use crate::core::ids::Millis;
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, OutputState, Release};
use crate::core::{CloneState, Core, Eviction, attach};

impl Core {
    pub(super) fn take_answer(
        &mut self,
        now: Millis,
        id: EffectId,
        answer: Result<Answer, Failure>,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(id.slot, Slot::Script | Slot::Split) {
            return self.take_script(now, &id, answer, effects);
        }
        let known = (id.key.clone(), id.slot);
        if self.live.in_flight.get(&known) != Some(&id.generation) {
            return;
        }
        self.live.in_flight.remove(&known);
        self.catalog.dirty |= self.live.transfers.remove(&known).is_some();
        self.live.progress.remove(&known);
        if id.slot == Slot::Evict {
            let freed = if let Ok(Answer::Finished(progress)) = &answer { progress.bytes } else { 0 };
            self.catalog.note_evicted(now, freed);
        }
        let siblings = self.note_input_answer(now, &id, answer.as_ref().ok());
        self.touch(now, &id.key, effects, |reconciler| reconciler.answered(&id, answer));
        for key in siblings {
            self.touch(now, &key, effects, |_| {});
        }
    }

    pub(super) fn take_progress(&mut self, now: Millis, id: &EffectId, progress: Progress, effects: &mut Vec<Effect>) {
        let known = (id.key.clone(), id.slot);
        if self.live.in_flight.get(&known) != Some(&id.generation) {
            return;
        }
        self.live.progress.insert(known, progress);
        self.touch(now, &id.key, effects, |_| {});
    }
}

impl Reconciler<'_> {
    fn answered(&mut self, id: &EffectId, answer: Result<Answer, Failure>) {
        // A Slurm hold that took effect must be released later, even if its generation is obsolete.
        if id.slot == Slot::Hold && answer.is_ok() {
            self.record.hold.held = true;
            self.record.hold.wanted = false;
        }
        // This reply is newer than the last job list, whatever its generation. A job that is staged again from now on
        // needs a new hold.
        if id.slot == Slot::Release && answer.is_ok() {
            self.record.seen.held = false;
        }
        if id.generation != self.record.generation {
            return;
        }
        if let Slot::EvictOutput(index) = id.slot {
            return self.output_evicted(index, answer.err());
        }
        match answer {
            Ok(answer) => {
                self.record.retries.retain(|retry| retry.slot != id.slot);
                self.done(id.slot, answer);
            }
            // Jobs wait for the outcome of an eviction, so it is not retried at once.
            Err(_) if id.slot == Slot::Evict => self.record.stage_out.eviction = Eviction::Failed(self.now),
            Err(problem) => {
                if id.slot == Slot::Comment {
                    self.record.comment.0.clear();
                    // The controller may have crashed, in which case it may also have lost the preceding release.
                    if self.record.hold.release == Release::Seen {
                        self.record.hold.release = Release::Unseen;
                    }
                }
                self.failed(id.slot, problem);
            }
        }
    }

    fn done(&mut self, slot: Slot, answer: Answer) {
        match (slot, answer) {
            (Slot::Probe(index), Answer::Probed(probed)) => {
                if let Some(input) = self.record.inputs.get_mut(index as usize) {
                    input.probed = Some(probed);
                }
            }
            (Slot::ProbeOut(index), Answer::Probed(probed)) => {
                if let Some(output) = self.record.outputs.get_mut(index as usize) {
                    output.probed = Some(probed);
                }
            }
            (Slot::Dataset(index), Answer::Dataset(inode)) => {
                if let Some(input) = self.record.inputs.get_mut(index as usize) {
                    input.inode = Some(inode);
                    // A snapshot is read in place, so the hold is all that the job waits for.
                    if input.snapshot.is_some() {
                        input.imported = input.probed.as_ref().map(|probed| (probed.files, probed.bytes));
                        input.hot = true;
                    }
                }
            }
            (Slot::View, _) => self.record.view.exists = true,
            (Slot::Workspace(index), Answer::Workspace(path, probed)) => {
                let Some(workspace) = self.record.options.workspaces.get_mut(index as usize) else { return };
                workspace.path = Some(path);
                let (name, wait_hot) =
                    (format!("workspace={}", workspace.name), self.record.stage_in.gate != Gate::Lazy);
                self.record.inputs.extend(probed.map(|probed| {
                    let (uri, probed) = (probed.prefix.clone(), Some(probed));
                    InputRecord { name, uri, wait_hot, probed, is_workspace: true, ..InputRecord::default() }
                }));
            }
            (Slot::CloneInput(index), _) => {
                if let Some(input) = self.record.inputs.get_mut(index as usize) {
                    input.cloned = true;
                }
            }
            (Slot::Clone(index), Answer::Cloned(reports)) => self.cloned(index, &reports),
            (Slot::Confirm(index), _) => self.confirmation_stored(index as usize),
            (Slot::Restore(index), Answer::Generation(found, warnings)) => {
                self.record.restored(index as usize, found, warnings)
            }
            (Slot::Restore(index), Answer::OtherSaves(newest, warnings)) => {
                self.record.has_other_saves(index as usize, newest, warnings)
            }
            (Slot::Export(index), Answer::Generation(Some(saved), warnings)) => {
                self.record.saved(index as usize, &saved, warnings)
            }
            (Slot::RemoveClone(index), _) => self.set_clone(index, CloneState::Removed),
            (Slot::Evict, _) => self.record.stage_out.eviction = Eviction::Done,
            (Slot::UserComment, _) => self.record.seen.comment.clear(),
            (Slot::Export(index), Answer::Finished(progress)) => {
                if let Some(output) = self.record.outputs.get_mut(index as usize) {
                    output.state = OutputState::Committed;
                    output.committed = Some((progress.done_files, progress.done_bytes));
                    output.saved_bytes = progress.saved_bytes;
                    output.problem = None;
                }
                self.record.supersede_copies(index as usize);
            }
            (Slot::Export(index), Answer::Delivered(progress, left_out, version)) => {
                if let Some(output) = self.record.outputs.get_mut(index as usize) {
                    (output.left_out, output.version_uri) = (left_out, version);
                }
                self.done(slot, Answer::Finished(progress));
            }
            (Slot::Export(index), Answer::NothingThere) => self.output_nothing(index),
            (Slot::Control(ControlFile::Attach), _) => {
                // The file holds the document as it was when the write was requested. If the record has changed since,
                // the documents differ and the file is written again.
                self.record.attach = self.live.attach_asked.remove(&self.record.key).unwrap_or_default();
            }
            (Slot::Release, _) => (self.record.hold.held, self.record.hold.release) = (false, Release::Unseen),
            (Slot::Hold, _) => self.record.hold.relabelled = false,
            (Slot::Requeue, answer) => self.preempted(&answer),
            (Slot::CancelJob, _) => self.record.stage_in.on_error = OnError::Hold,
            (Slot::Nodes, Answer::Nodes(marks, paths)) => self.nodes_read(marks, paths),
            (Slot::DropHold(index), _) => {
                if let Some(input) = self.record.inputs.get_mut(index as usize) {
                    input.dropped = true;
                }
            }
            (Slot::Notice(channel), Answer::Notified(topic)) => self.record.user.told[channel as usize] = topic,
            (Slot::Aside, _) => self.record.view.aside = true,
            (Slot::Remove, answer) => {
                if let Answer::Finished(progress) = answer {
                    self.record.stage_out.removed = Some((progress.bytes, progress.saved_bytes));
                }
                self.record.view.exists = false;
                self.record.view.begun = false;
                self.record.view.aside = false;
                self.enter(crate::core::record::Stage::Closed);
            }
            _ => {}
        }
    }

    /// Remembers the `attach.json` being written, so that the record can store it when the write completes.
    pub(super) fn note_attach_requested(&mut self) {
        let document = attach::document(self.record, self.policy);
        self.live.attach_asked.insert(self.record.key.clone(), document);
    }
}
