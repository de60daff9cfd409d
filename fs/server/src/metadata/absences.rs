//! Releases what a long silent session holds in a shard, except what it needs to return: see [`forebay_meta::Absences`].

use std::cell::RefCell;
use std::sync::Arc;

use forebay_meta::Input;
use forebay_types::SessionId;
use forebay_wire::meta::{MetaError, MetaReply};

use crate::metadata::{Metadata, ReplicaHandle, read_lock};

impl Metadata {
    /// Lets the sessions leave that have been silent for long enough.
    pub(super) fn release_absent(self: &Arc<Self>, served: &Arc<ReplicaHandle>) {
        served.leases.with(|leader_state| {
            let (table, now) = (&mut leader_state.leader_leases.table, self.clock.nanos());
            for session in leader_state.absences.due(now, |session| table.is_silent(session, now)) {
                table.end_session(session);
                let input = Some(table.leave_of(session)).filter(|input| input.level() <= self.client.level());
                let input = input.unwrap_or(Input::Leave { session });
                tokio::spawn(self.clone().leave(served.clone(), table.term(), session, input));
            }
        });
    }

    async fn leave(self: Arc<Self>, served: Arc<ReplicaHandle>, term: u64, session: SessionId, input: Input) {
        let reply = self.submit_holding(served.id, term, input, ()).await;
        let mut opens = served.opens();
        served.leases.with(|leader_state| {
            if leader_state.leader_leases.table.term() != term {
                return;
            }
            let shard = read_lock(&served.shard);
            // The first pass only lists the files.
            let own = RefCell::new(Vec::new());
            opens.close_named(session, |fs, ino| {
                own.borrow_mut().push((fs, ino));
                false
            });
            let open = own.take().into_iter().map(|file| (file, opens.holds_for_write(file.0, session, file.1)));
            leader_state.left_open.entry(session).or_default().extend(open);
            opens.close_named(session, |fs, ino| shard.is_orphan(fs, ino).is_ok_and(|is_orphan| !is_orphan));
            leader_state.absences.remove(session);
            if reply == MetaReply::Error(MetaError::Busy) {
                leader_state.absences.admit(session);
            }
        });
    }
}
