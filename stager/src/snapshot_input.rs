//! What the stager records and says about an input that is in a snapshot.

use forebay_control::stager::{InputSnapshot, Problem};
use forebay_types::{Errno, TierId};

use crate::core::{Probed, user_problem};
use crate::fs::{FsError, StagingDirection, problem_of};

/// Returns the result of probing `path` in a snapshot.
pub(crate) fn probed(snapshot: InputSnapshot, path: &str, files: u64, bytes: u64) -> Probed {
    let found = Probed::new(TierId(0), path.to_owned(), snapshot.id.to_string());
    Probed { files, bytes, snapshot: Some(snapshot), ..found }
}

/// Converts an error of probing or holding the snapshot of `uri` to the problem that the job's user sees.
pub(crate) fn problem(uri: &str, error: &FsError) -> Problem {
    let FsError::Namespace { errno, .. } = error else { return problem_of(error, StagingDirection::In) };
    let (code, cause, remedy) = match errno {
        Errno::Stale => ("E-IN-404", "there is no such snapshot", "use one that .snapshots on the mount lists"),
        Errno::NoEntry => ("E-IN-404", "the snapshot has no such path", "write the path below the filesystem's root"),
        Errno::Access => ("E-IN-403", "the permissions in the snapshot deny you access", "use another snapshot"),
        Errno::Loop => ("E-IN-NAME", "the path has a symlink", "write the path that it points to"),
        _ => return problem_of(error, StagingDirection::In),
    };
    user_problem(code, format!("{uri}: {cause}"), remedy)
}
