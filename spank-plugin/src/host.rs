//! The plugin's interface to the Slurm program that loaded it.

/// The kind of Slurm program that loaded the plugin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Context {
    /// `sbatch` or `salloc`: a job is being submitted.
    Allocator,
    /// `srun`: a job or a step is being started.
    Local,
    /// The step daemon on a node.
    Remote,
    /// slurmd itself, or a runner of job scripts. The plugin does nothing there.
    Other,
}

/// The program that loaded the plugin: the real one ([`crate::slurm::Slurm`]) or a test's fake.
pub trait Host {
    /// The kind of program.
    fn context(&self) -> Context;
    /// Slurm's id of the job.
    fn job_id(&self) -> Option<u32>;
    /// The job's user and group.
    fn owner(&self) -> Option<(u32, u32)>;
    /// A lower bound on the job's attempt number, counted from 0. Slurm 22.05 reports 0 for every attempt.
    fn restart(&self) -> Option<u32>;
    /// The task's index on this node, counted from 0.
    fn local_task(&self) -> Option<u32>;
    /// Slurm's name of this node.
    fn machine(&self) -> String;
    /// Reads a variable of the task's environment.
    fn getenv(&self, name: &str) -> Option<String>;
    /// Sets a variable of the task's environment. The error is Slurm's error code.
    fn setenv(&mut self, name: &str, value: &str) -> Result<(), i32>;
    /// Registers the plugin's options with the program. The error is Slurm's error code.
    fn register_options(&mut self) -> Result<(), i32>;
    /// Reads a variable of the program's own environment.
    fn own_env(&self, name: &str) -> Option<String>;
    /// Sets or removes a variable of the program's own environment.
    fn set_own_env(&mut self, name: &str, value: Option<&str>);
    /// Sets a variable that the controller receives with the job. The error is Slurm's error code.
    fn set_submit_env(&mut self, name: &str, value: &str) -> Result<(), i32>;
    /// Removes the variables that start with `prefix`, except `keep`, from the program's own environment.
    fn forget_own_env(&mut self, prefix: &str, keep: &str);
    /// Prints a line where the user sees it.
    fn print_to_user(&mut self, line: &str);
    /// Writes an error to the program's log; commands print it.
    fn log_error(&mut self, line: &str);
}
