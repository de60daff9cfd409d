//! `forebay fs snapshot schedule`: takes snapshots at an interval.

use clap::Subcommand;
use forebay_admin::replies::{Named, filesystems as replies};
use forebay_wire::snapshot::{Schedule, SnapshotAdmin};

use super::snapshot::{connect, need_free_directory_name, with_remedy};
use crate::connect::Connection;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Add a schedule, or replace the one of that name.
    Set {
        /// The filesystem.
        fs: String,
        /// The schedule's name. Its snapshots are called NAME-YYYYMMDD-HHMMSS, in UTC.
        name: String,
        /// The interval, such as 1h. Snapshots are taken at its multiples, so 1d means midnight UTC.
        #[arg(long, value_name = "TIME", value_parser = parse_interval)]
        every: u64,
        /// How many of its snapshots to keep.
        #[arg(long, value_name = "N")]
        keep: u32,
    },
    /// List schedules.
    List {
        /// The filesystem.
        fs: String,
    },
    /// Remove a schedule. Its snapshots stay.
    Remove {
        /// The filesystem.
        fs: String,
        /// The schedule's name.
        name: String,
    },
}

fn parse_interval(text: &str) -> Result<u64, String> {
    forebay_directive::parse_duration_s(text).map_err(|error| error.to_string())
}

/// Formats an interval in the largest unit that divides it.
fn interval(seconds: u64) -> String {
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (size, unit) = units.into_iter().find(|&(size, _)| seconds / size * size == seconds).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

fn describe(schedule: &Schedule) -> replies::Schedule {
    replies::Schedule { name: schedule.name.clone(), every_s: schedule.every_s, keep: schedule.keep }
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Set { fs, name, every, keep } => {
            let (cluster, id) = connect(connection, &fs).await?;
            need_free_directory_name(connection, &fs).await?;
            let schedule = Schedule { fs: id, name: name.clone(), every_s: every, keep };
            cluster.change_snapshots(SnapshotAdmin::SetSchedule(schedule.clone())).await?;
            output.print(&describe(&schedule), || {
                format!("schedule '{name}' takes a snapshot of '{fs}' every {}, and keeps {keep}", interval(every))
            });
        }
        Command::List { fs } => {
            let (cluster, id) = connect(connection, &fs).await?;
            let all = cluster.snapshots(id).await?.schedules;
            output.print(&all.iter().map(describe).collect::<Vec<_>>(), || {
                if all.is_empty() {
                    return "no schedule yet: add one with 'forebay fs snapshot schedule set'".into();
                }
                let mut rows = vec![["NAME", "EVERY", "KEEP"].map(str::to_owned).to_vec()];
                rows.extend(all.iter().map(|one| vec![one.name.clone(), interval(one.every_s), one.keep.to_string()]));
                table(&rows)
            });
        }
        Command::Remove { fs, name } => {
            let (cluster, id) = connect(connection, &fs).await?;
            let removal = SnapshotAdmin::RemoveSchedule { fs: id, name: name.clone() };
            cluster.change_snapshots(removal).await.map_err(with_remedy(&fs))?;
            output.print(&Named { name: name.clone() }, || format!("removed schedule '{name}'; its snapshots stay"));
        }
    }
    Ok(())
}
