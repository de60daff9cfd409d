//! Manages the schedules that take snapshots at an interval.

use clap::Args;
use forebay_wire::snapshot::{Schedule, SnapshotAdmin};

use super::{connect, need_free_directory_name, with_remedy};
use crate::operations::{Connection, Operation, values};
use crate::replies::{Named, filesystems as replies};

/// Add a schedule, or replace the one of that name.
#[derive(Args)]
pub struct Set {
    /// The filesystem.
    pub fs: String,
    /// The schedule's name. Its snapshots are called NAME-YYYYMMDD-HHMMSS, in UTC.
    pub name: String,
    /// The interval, such as 1h. Snapshots are taken at its multiples, so 1d means midnight UTC.
    #[arg(long, value_name = "TIME", value_parser = values::duration)]
    pub every: u64,
    /// How many of its snapshots to keep.
    #[arg(long, value_name = "N")]
    pub keep: u32,
}

impl Operation for Set {
    type Reply = replies::Schedule;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, id) = connect(connection, &self.fs).await?;
        need_free_directory_name(connection, &self.fs).await?;
        let schedule = Schedule { fs: id, name: self.name.clone(), every_s: self.every, keep: self.keep };
        cluster.change_snapshots(SnapshotAdmin::SetSchedule(schedule.clone())).await?;
        Ok(describe(&schedule))
    }
}

/// List schedules.
#[derive(Args)]
pub struct List {
    /// The filesystem.
    pub fs: String,
}

impl Operation for List {
    type Reply = Vec<replies::Schedule>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, id) = connect(connection, &self.fs).await?;
        Ok(cluster.snapshots(id).await?.schedules.iter().map(describe).collect())
    }
}

/// Remove a schedule. Its snapshots stay.
#[derive(Args)]
pub struct Remove {
    /// The filesystem.
    pub fs: String,
    /// The schedule's name.
    pub name: String,
}

impl Operation for Remove {
    type Reply = Named;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, id) = connect(connection, &self.fs).await?;
        let removal = SnapshotAdmin::RemoveSchedule { fs: id, name: self.name.clone() };
        cluster.change_snapshots(removal).await.map_err(with_remedy(&self.fs))?;
        Ok(Named { name: self.name.clone() })
    }
}

fn describe(schedule: &Schedule) -> replies::Schedule {
    replies::Schedule { name: schedule.name.clone(), every_s: schedule.every_s, keep: schedule.keep }
}
