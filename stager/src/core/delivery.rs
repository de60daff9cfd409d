//! What the effects that clone, export and restore a job's files need to know.

use forebay_directive::Conflict;

/// The files of an output.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OutputFiles {
    /// The directory above their workspace, which takes the place of the view. `None` for a scratch.
    pub workspaces: Option<String>,
    /// Absolute path at which the job sees the view.
    pub view_path: String,
    /// Path below the view, or an absolute path on the nodes.
    pub path: String,
    /// The other absolute paths at which the job sees scratch directories, each with its path in the view. All end with `/`.
    pub aliases: Vec<(String, String)>,
    /// Globs of the files to include.
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    pub exclude: Vec<String>,
}

/// Why a copy is taken.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Occasion {
    /// The job has asked for it.
    #[default]
    Asked,
    /// The job has exited with 0.
    Success,
    /// `every=`: the program may be in the middle of a save.
    Periodic,
    /// The job has failed, or was killed or requeued.
    Ended,
}

/// What the files of a checkpoint or of a periodic copy must satisfy.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Rest {
    /// Why they are taken.
    pub occasion: Occasion,
    /// The place of the generations.
    pub uri: String,
    /// Whether the job has asked for a generation before.
    pub has_asked: bool,
    /// Whether the job has started from saves, or has published any.
    pub has_generation: bool,
    /// Whether files may be open and change all the same, as an output's logs do. The export then judges each of them.
    pub allows_open_files: bool,
    /// The patterns of the file that a save ends with.
    pub marker: Option<String>,
    /// The directory of the marks that the attempt's nodes have left.
    pub marks: String,
}

/// The delivery of an output.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Export {
    /// What is delivered.
    pub files: OutputFiles,
    /// The number of the clone that takes the place of the view.
    pub clone: Option<u32>,
    /// The destination. Its tier is looked up on each run, because it may have been reattached since submission.
    pub uri: String,
    /// What to do if a key already exists.
    pub conflict: Conflict,
    /// The attempt, which `conflict=version` puts in the prefix.
    pub attempt: u32,
    /// Name of the marker.
    pub marker: String,
    /// The label to store in the manifest.
    pub label: String,
    /// Distinguishes this export from others with the same label.
    pub id: String,
    /// Makes a name unique that another export has taken.
    pub tag: String,
    /// For a checkpoint: the number of generations that stay.
    pub keep: Option<u32>,
    /// Whether its job has sent a copy to, above or below its place.
    pub meets_copy: bool,
    /// For the generation after a success: the directory that it was taken from.
    pub last_of: Option<Restore>,
}

/// The restore of a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restore {
    /// The scratch directory.
    pub scratch: String,
    /// Path below it.
    pub path: String,
    /// The place of the generations.
    pub uri: String,
    /// The only generation to try; 0 for none.
    pub from: Option<u64>,
    /// Where the run starts from while its place has no generation.
    pub origin: Option<String>,
    /// If an earlier attempt has had the directory: the id of the generation that it started with, or an empty one.
    pub had: Option<String>,
    /// How the saves that it has left are judged.
    pub rest: Rest,
    /// Globs of the files that belong to no save.
    pub exclude: Vec<String>,
}
