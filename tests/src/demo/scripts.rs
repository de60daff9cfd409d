//! The files that the demo's user writes: the batch script, and the program that runs on each node (`train.py`).

use crate::paths::SHARED;

/// Name of the program in the user's home.
pub const PROGRAM: &str = "train.py";
/// The program's source.
pub const TASK: &str = include_str!("train.py");
/// Name of the dataset's folder in the cold tier.
pub const DATASET: &str = "dataset";
/// Marker file in the shared directory, with the suffix `.NODE`: that node's task is in its first epoch and waits for
/// [`KILLED`].
pub const RUNNING: &str = "training";
/// Marker file in the shared directory: the demo has killed the storage hosts.
pub const KILLED: &str = "hosts-killed";

/// The batch script. `cold` is the URL of the cold tier's root.
pub fn batch(cold: &str) -> String {
    format!(
        "\
#!/bin/bash -e
#SBATCH -N 2 --forebay-bypass -o {SHARED}/job-%j.out
#FOREBAY in  {cold}/{DATASET}/  as=dataset
#FOREBAY scratch capacity=2GiB
#FOREBAY out work:results/  {cold}/results/%j/
srun ./{PROGRAM} {SHARED}/{DATASET}.sha256 {SHARED}
cd \"$FOREBAY_WORK/results\"
sha256sum * >{SHARED}/results-$SLURM_JOB_ID.sha256
"
    )
}

/// Where the dataset is linked.
pub const LINK: &str = "/mnt/forebay/data/dataset";

/// A batch script that knows nothing of Forebay.
pub fn unchanged() -> String {
    format!(
        "#!/bin/bash -e\n#SBATCH -o {SHARED}/job-%j.out\ncd {LINK}\nsha256sum --check --quiet {SHARED}/{DATASET}.sha256\n"
    )
}
