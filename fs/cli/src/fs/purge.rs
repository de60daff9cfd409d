//! `forebay fs usage` and `forebay fs purge`.

use std::collections::{BTreeMap, HashMap};

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::filesystem::purge::{Clear, Due, List, Restore, Set, Show};
use forebay_client::wall_clock;
use forebay_control::text::short_duration;
use forebay_directive::print_duration;
use forebay_program::console::printable;
use forebay_wire::purge::{AGES_S, FileList, FileTotal, PurgePolicy, PurgeStatus, Usage, UsageRow};

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    Set(Set),
    Show(Show),
    Clear(Clear),
    Due(Due),
    List(List),
    Restore(Restore),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Set(set) => output.show(connection.perform(&set).await?, |applied| match &applied.would_purge {
            Some(list) => files(list, "PURGED IN", "would be purged; nothing was changed"),
            None => table(&policy(&applied.policy)),
        }),
        Command::Show(show) => output.show(connection.perform(&show).await?, status),
        Command::Clear(clear) => output.show(connection.perform(&clear).await?, status),
        Command::Due(due) => output.show(connection.perform(&due).await?, |it| files(it, "PURGED IN", "are due")),
        Command::List(list) => {
            output.show(connection.perform(&list).await?, |it| files(it, "REMOVED IN", "can be restored"));
        }
        Command::Restore(restore) => {
            let done = connection.perform(&restore).await?;
            if done.failed.files > 0 {
                let causes: Vec<String> = done.errors.iter().take(20).map(|error| printable(error)).collect();
                let (restored, failed) = (total(done.restored), total(done.failed));
                anyhow::bail!(
                    "restored {restored}, but not {failed}: move away what is in their way, or give --to: {}",
                    causes.join("; ")
                );
            }
            output.show(done, |done| format!("restored {}", total(done.restored)));
        }
    }
    Ok(())
}

fn total(total: FileTotal) -> String {
    format!("{} files ({})", total.files, bytes(total.bytes))
}

fn user(uid: u32) -> String {
    nix::unistd::User::from_uid(uid.into()).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

fn policy(policy: &PurgePolicy) -> Vec<Vec<String>> {
    let group =
        |gid: u32| nix::unistd::Group::from_gid(gid.into()).ok().flatten().map_or(gid.to_string(), |it| it.name);
    let mail = if policy.sends_mail { "after the stager's mail" } else { "without a mail" };
    let mut rows: Vec<_> = policy.paths.iter().map(|path| ("path", printable(path))).collect();
    rows.push(("after", print_duration(policy.after_s)));
    rows.push(("notice", format!("{}, {mail}", print_duration(policy.notice_s))));
    rows.push(("grace", print_duration(policy.grace_s)));
    rows.extend(policy.exempt_paths.iter().map(|path| ("exempt", printable(path))));
    rows.extend(policy.exempt_uids.iter().map(|uid| ("exempt-user", user(*uid))));
    rows.extend(policy.exempt_gids.iter().map(|gid| ("exempt-group", group(*gid))));
    rows.into_iter().map(|(name, value)| vec![name.to_owned(), value]).collect()
}

fn status(status: &PurgeStatus) -> String {
    let Some(mut rows) = status.policy.as_ref().map(policy) else { return "purging is off".to_owned() };
    if let Some(pass) = &status.last_pass {
        let ago = short_duration(wall_clock().secs.saturating_sub(pass.time_s).max(0) as u64);
        rows.push(vec![
            "last pass".into(),
            format!("listed {}, purged {}, {ago} ago", total(pass.listed), total(pass.purged)),
        ]);
        rows.extend(pass.error.iter().map(|error| vec!["error".into(), printable(error)]));
    }
    if status.unmailed_users > 0 {
        let remedy = "if this stays, see the stager's log, or set the policy with --no-mail";
        rows.push(vec!["waiting".into(), format!("for the mails to {} users; {remedy}", status.unmailed_users)]);
    }
    table(&rows)
}

fn files(list: &FileList, step: &str, state: &str) -> String {
    let (mut names, mut rows) =
        (HashMap::new(), vec![["USER", "SIZE", "UNUSED", step, "PATH"].map(str::to_owned).to_vec()]);
    for file in &list.files {
        let owner = names.entry(file.uid).or_insert_with(|| user(file.uid)).clone();
        let left = file.left_s.map_or_else(|| "not mailed yet".to_owned(), short_duration);
        rows.push(vec![owner, bytes(file.bytes), short_duration(file.unused_s), left, printable(&file.path)]);
    }
    let summary = format!("{} {state}", total(list.total));
    match list.files.len() as u64 {
        0 => summary,
        all if all == list.total.files => format!("{}\n{summary}", table(&rows)),
        some => format!("{}\n{summary}; {some} are shown: name a directory or a user", table(&rows)),
    }
}

/// One table of a usage: its sums by a key, the largest first unless `is_in_order`.
fn sums<K: Ord>(
    usage: &Usage,
    (heading, is_in_order): (&str, bool),
    key: fn(&UsageRow) -> K,
    name: fn(K) -> String,
) -> String {
    let mut sums = BTreeMap::<K, (FileTotal, u64)>::new();
    for row in &usage.rows {
        let (sum, cold_bytes) = sums.entry(key(row)).or_default();
        sum.add(row.files, row.bytes);
        *cold_bytes = cold_bytes.saturating_add(row.cold_bytes);
    }
    let mut sums = Vec::from_iter(sums);
    if !is_in_order {
        sums.sort_by_key(|(_, (sum, _))| std::cmp::Reverse(sum.bytes));
    }
    let row = |(key, (sum, cold)): (K, (FileTotal, u64))| {
        vec![name(key), sum.files.to_string(), bytes(sum.bytes), bytes(cold)]
    };
    let heading = [heading, "FILES", "SIZE", "COLD"].map(str::to_owned).to_vec();
    table(&std::iter::once(heading).chain(sums.into_iter().map(row)).collect::<Vec<_>>())
}

pub fn usage(usage: &Usage) -> String {
    let age = |from_s: u64| match AGES_S.into_iter().find(|age_s| *age_s > from_s) {
        Some(to_s) if from_s == 0 => format!("under {}", print_duration(to_s)),
        Some(to_s) => format!("{} to {}", print_duration(from_s), print_duration(to_s)),
        None => format!("over {}", print_duration(from_s)),
    };
    let mut parts = vec![
        sums(usage, ("USER", false), |row| row.uid, user),
        sums(
            usage,
            ("DIRECTORY", false),
            |row| row.name.as_ref().unwrap_or(&row.directory).clone(),
            |path| printable(&path),
        ),
        sums(usage, ("UNUSED FOR", true), |row| row.unused_for_s, age),
    ];
    parts.extend((usage.age_s > 0).then(|| format!("as of {} ago", short_duration(usage.age_s))));
    parts.join("\n\n")
}
