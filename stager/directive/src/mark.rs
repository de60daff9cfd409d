//! The marks that job submission leaves on a job with directives, for the stager and the SPANK plugin to find.
//! An admin comment can only be set by root and Slurm itself, so a user cannot forge one.

/// Admin comment of a batch job with directives, until the stager writes its own. All three comments start with
/// `forebay:`.
pub const COMMENT_WAITING: &str = "forebay: waiting for data";
/// The same for a job that its user has held (`sbatch -H`): the stager stages, but leaves the release to the user.
pub const COMMENT_USER_HOLD: &str = "forebay: waiting for data (held by its user)";
/// Start of the admin comment of a job without a script (`srun`, `salloc`); its option text follows.
pub const COMMENT_REQUEST: &str = "forebay:req ";
/// Start of a part of the admin comment that lists the Forebay jobs whose success the job depends on. Slurm drops a
/// dependency as soon as it is fulfilled. A job without directives has only this part.
pub const COMMENT_AFTER: &str = "forebay:after ";
/// The end of [`COMMENT_AFTER`]'s part if the user has held the job.
pub const COMMENT_AFTER_HELD: &str = " (held by its user)";
/// Start of the admin comment of a job that may start. From then on, Slurm alone handles its user's holds.
pub const COMMENT_READY: &str = "forebay: data ready";
/// End of the job's own comment after its user has held it while the stager held it too.
pub const USER_HELD: &str = "[forebay:held]";
/// End of the job's own comment after its user has released it while the stager held it.
pub const USER_RELEASED: &str = "[forebay:released]";
/// The line of a script that makes Slurm's burst buffer plugin handle the job.
pub const BURST_BUFFER: &str = "#FOREBAY_BB";
/// Variable of a batch job's environment: `1` where the job has directives.
pub const ENVIRONMENT_MARK: &str = "FOREBAY_DIRECTIVES";
/// Variable of a job that is submitted from within another: that job's scratch.
pub const OUTER_WORK_VARIABLE: &str = "FOREBAY_OUTER_WORK";
/// Variable of a job with `tmpdir=yes`.
pub const TMPDIR_VARIABLE: &str = "FOREBAY_OPT_TMPDIR";
/// Variable of a job with `chdir=yes`.
pub const CHDIR_VARIABLE: &str = "FOREBAY_OPT_CHDIR";
/// Variable that tells a node of `warm=yes`. The node removes it from the job's environment.
pub const WARM_VARIABLE: &str = "FOREBAY_OPT_WARM";
/// Variable that lists, separated by spaces, the variables of the workspaces that a job only reads.
pub const READ_ONLY_VARIABLE: &str = "FOREBAY_READ_ONLY";
/// Variables of a job with a checkpoint: a scratch, and the directory that its tasks get it mounted on.
pub const CHECKPOINT_MOUNT_VARIABLES: [&str; 2] = ["FOREBAY_MOUNT_FROM", "FOREBAY_MOUNT_AT"];
/// Variable of a job that reads another version of a link than its directory has. For each such link it has three lines:
/// the version's directory, the link's path, and the inode number of the link's directory.
pub const LINK_MOUNTS_VARIABLE: &str = "FOREBAY_MOUNT_LINKS";
/// Variable with the warnings that the job prints when it starts, one on each line.
pub const WARNINGS_VARIABLE: &str = "FOREBAY_WARNINGS";
/// The directory of `$FOREBAY_WORK` that holds each node's `TMPDIR`.
pub const TMPDIR_NAME: &str = "tmp";
/// Variable in which Slurm passes on the text of `--forebay=`.
pub const OPTION_VARIABLE: &str = "_SLURM_SPANK_OPTION_forebay_forebay";
/// Start of Forebay's part of an admin comment.
pub const COMMENT_PREFIX: &str = "forebay:";
/// Separates Forebay's part of an admin comment from the site's.
pub const COMMENT_SEPARATOR: &str = " | ";

/// Splits an admin comment into the text before Forebay's part, that part, and the text after it. A site's submit
/// script may have added text on either side, with or without [`COMMENT_SEPARATOR`].
pub fn split_comment(comment: &str) -> Option<(&str, &str, &str)> {
    let starts = || comment.match_indices(COMMENT_PREFIX).map(|(at, _)| at);
    let start = starts()
        .find(|at| *at == 0 || comment[..*at].ends_with(COMMENT_SEPARATOR))
        .or_else(|| starts().find(|at| !comment[..*at].ends_with(char::is_alphanumeric)))?;
    let (before, rest) = comment.split_at(start);
    let length = match [COMMENT_USER_HOLD, COMMENT_WAITING].into_iter().find(|known| rest.starts_with(known)) {
        Some(known) => Some(known.len()),
        None if rest.starts_with(COMMENT_REQUEST) => separator_outside_quotes(rest),
        None => rest.find(COMMENT_SEPARATOR),
    };
    let (ours, after) = rest.split_at(length.unwrap_or(rest.len()));
    Some((before, ours, after))
}

fn separator_outside_quotes(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match (quote, c) {
            (Some('"'), '\\') => _ = chars.next(),
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, _) if text[at..].starts_with(COMMENT_SEPARATOR) => return Some(at),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
#[path = "mark_tests.rs"]
mod tests;
