//! Claims keep other sessions from holding exclusive leases on the inodes of a mutation until it is applied.

use std::sync::Arc;

use bytes::Bytes;
use forebay_meta::touch::moved;
use forebay_types::{FileKind, FsId, InodeId, SessionId};
use forebay_wire::meta::{MetaError, MutateOp};

use crate::metadata::leases::LeaderState;
use crate::metadata::{Metadata, ReplicaHandle, read_lock};

impl Metadata {
    /// Waits until no other session holds an exclusive lease on these inodes, and blocks new ones until the claims are
    /// dropped.
    pub(super) async fn claim(
        &self,
        served: &Arc<ReplicaHandle>,
        fs: FsId,
        by: Claimant,
        inodes: Vec<InodeId>,
    ) -> Result<Claims, MetaError> {
        let mut claims = Claims { served: served.clone(), fs, term: 0, inodes: Vec::new(), moving: Vec::new() };
        loop {
            let mut waits = |leader_state: &mut LeaderState| {
                let now = self.clock.nanos();
                match by {
                    Claimant::Session(session, number) | Claimant::Committer(session, number) => {
                        leader_state.leader_leases.table.admit(served.id, session, number, now)?
                    }
                    Claimant::Shard | Claimant::Remover(_) => leader_state.leader_leases.table.admit_internal(now)?,
                }
                let (term, lead) = (leader_state.leader_leases.table.term(), served.lead.get());
                // A deposed leader must stop waiting and redirect the client.
                if lead.ready != Some(term) {
                    let (shard, epoch, leader) = (served.id, self.map.epoch(), lead.leader);
                    return Err(MetaError::NotServed { shard, epoch, leader });
                }
                // Claims from an earlier term are void, even if this host was the leader then.
                if claims.term != term {
                    (claims.term, claims.inodes) = (term, Vec::new());
                }
                let mut claim = |ino: &InodeId| match by {
                    Claimant::Session(session, _) => leader_state.leader_leases.table.claim((fs, *ino), session, now),
                    Claimant::Committer(session, _) | Claimant::Remover(session) => {
                        leader_state.leader_leases.table.claim_for_commit((fs, *ino), session, now)
                    }
                    Claimant::Shard => leader_state.leader_leases.table.claim_undelegated((fs, *ino), now),
                };
                let missing = inodes.iter().filter(|ino| !claims.inodes.contains(ino));
                let got: Vec<InodeId> = missing.filter(|ino| claim(ino)).copied().collect();
                claims.inodes.extend(got);
                Ok::<_, MetaError>(claims.inodes.len() < inodes.len())
            };
            let attempt =
                |leader_state: &mut LeaderState| waits(leader_state).map(|waits| (!waits).then_some(())).transpose();
            match served.leases.with_or_wait(self.clock.nanos(), attempt) {
                Ok(claimed) => return claimed.map(|()| claims),
                Err(wakeup) => wakeup.wait(&self.clock).await,
            }
        }
    }

    /// Claims the directories of this shard that a mutation moves or removes by name. Any session that holds a
    /// delegation on them, including the originator, must flush its operation log first.
    pub(super) async fn claim_directories_below(
        &self,
        served: &Arc<ReplicaHandle>,
        fs: FsId,
        op: &MutateOp,
    ) -> Result<Claims, MetaError> {
        let find = || {
            let shard = read_lock(&served.shard);
            let find = |(dir, name): (InodeId, &[u8])| shard.find(fs, dir, name).ok().flatten();
            let found = moved(op).into_iter().filter(|(dir, _)| dir.shard() == served.id).filter_map(find);
            let directories = found.filter(|(ino, kind)| *kind == FileKind::Directory && ino.shard() == served.id);
            directories.map(|(ino, _)| ino).collect::<Vec<InodeId>>()
        };
        loop {
            let found = find();
            let claims = self.claim(served, fs, Claimant::Shard, found.clone()).await?;
            if find() == found {
                return Ok(claims);
            }
        }
    }

    /// Claims the files of this shard that lose an entry, given by `inodes` and by `names`. A session other than `author`
    /// may have unsent links to them, or have them open unknown to this leader. Call [`Claims::begin_moving`] first.
    pub(super) async fn claim_files(
        &self,
        served: &Arc<ReplicaHandle>,
        fs: FsId,
        author: SessionId,
        mut inodes: Vec<InodeId>,
        names: Vec<(InodeId, &[u8])>,
    ) -> Result<Option<Claims>, MetaError> {
        for (dir, name) in names.into_iter().filter(|(dir, _)| dir.shard() == served.id) {
            let found = read_lock(&served.shard).find(fs, dir, name).ok().flatten();
            inodes.extend(found.filter(|(_, kind)| *kind != FileKind::Directory).map(|(ino, _)| ino));
        }
        inodes.retain(|ino| ino.shard() == served.id);
        inodes.sort_unstable();
        inodes.dedup();
        if inodes.is_empty() {
            return Ok(None);
        }
        self.claim(served, fs, Claimant::Remover(author), inodes).await.map(Some)
    }
}

/// The party that claims inodes.
#[derive(Clone, Copy)]
pub(super) enum Claimant {
    /// A session and its registration number.
    Session(SessionId, u64),
    /// The same, for a commit of written data.
    Committer(SessionId, u64),
    /// A session whose operation removes or moves entries of files, perhaps from another shard.
    Remover(SessionId),
    /// Another shard.
    Shard,
}

/// A guard that keeps other sessions from getting exclusive leases on some inodes.
pub(super) struct Claims {
    served: Arc<ReplicaHandle>,
    fs: FsId,
    /// The term in which the claims are valid.
    pub term: u64,
    inodes: Vec<InodeId>,
    /// The names that are being moved or removed.
    moving: Vec<(InodeId, Bytes)>,
}

impl Claims {
    /// Until the claims are dropped, keeps the inodes that get these names from being delegated or acquired. The request
    /// that gives an existing inode such a name claims it until then.
    pub fn begin_moving(&mut self, names: &[(InodeId, &[u8])]) {
        let here = names.iter().filter(|(dir, _)| dir.shard() == self.served.id);
        let names = Vec::from_iter(here.map(|(dir, name)| (*dir, Bytes::copy_from_slice(name))));
        if names.is_empty() {
            return;
        }
        self.served.leases.with(|leader_state| {
            // If the term has changed, the mutation will not be applied.
            if leader_state.leader_leases.table.term() == self.term {
                self.moving = names;
                for (dir, name) in &self.moving {
                    leader_state.leader_leases.table.begin_moving((self.fs, *dir), name.clone());
                }
            }
        });
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        if self.inodes.is_empty() && self.moving.is_empty() {
            return;
        }
        self.served.leases.with(|leader_state| {
            let table = &mut leader_state.leader_leases.table;
            if table.term() == self.term {
                self.inodes.iter().for_each(|ino| table.unclaim((self.fs, *ino)));
                self.moving.iter().for_each(|(dir, name)| table.end_moving((self.fs, *dir), name));
            }
        });
    }
}
