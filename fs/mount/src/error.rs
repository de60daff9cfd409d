//! Mount errors.

use std::io;
use std::path::PathBuf;

use forebay_client::ClientError;
use forebay_net::KeyError;

/// Why a mount failed. `mount` prints the message, so each one names the object and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The source is not a list of hosts followed by a filesystem name.
    #[error(
        "'{given}' {reason}: a source is HOST[:PORT][,HOST...]/FILESYSTEM[/DIRECTORY], as in storage1,storage2/scratch"
    )]
    Source {
        /// The source as given.
        given: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// An option is unknown or has an invalid value.
    #[error("mount option '{option}' {reason}")]
    Option {
        option: String,
        /// What is wrong, and what would be right.
        reason: String,
    },
    /// The mountpoint cannot be used.
    #[error("{}: {source}; it must be a directory that exists", mountpoint.display())]
    Mountpoint { mountpoint: PathBuf, source: io::Error },
    /// There is nothing to remount.
    #[error("no Forebay filesystem is mounted at {}: mount it without the option remount", mountpoint.display())]
    NotMounted { mountpoint: PathBuf },
    /// The source's subdirectory cannot be mounted.
    #[error("/{path} in filesystem '{filesystem}': {source}; name a directory that exists, not a symlink to it")]
    Subdirectory {
        /// The path below the filesystem's root.
        path: String,
        filesystem: String,
        source: Box<ClientError>,
    },
    /// The export rule does not allow the source.
    #[error(
        "export rule {rule} of filesystem '{filesystem}' allows only {path} and the directories below it: mount \
         HOSTS/{filesystem}{path}, or have an administrator change the rule with 'forebay fs access'"
    )]
    OutsideExport {
        filesystem: String,
        /// The rule's number.
        rule: u32,
        /// The rule's path.
        path: String,
    },
    /// The mountpoint already has a mount.
    #[error("{} is in use: {what} ({fstype}) is mounted there; umount it first", mountpoint.display())]
    InUse {
        mountpoint: PathBuf,
        /// The existing mount's source.
        what: String,
        /// Its filesystem type.
        fstype: String,
    },
    /// The mountpoint has a Forebay mount whose daemon has died.
    #[error(
        "{mountpoint} still has {what}, whose client has died: run 'umount -l {mountpoint}', then mount again",
        mountpoint = mountpoint.display()
    )]
    Dead {
        mountpoint: PathBuf,
        /// The dead mount's source.
        what: String,
    },
    /// The cluster's key cannot be used.
    #[error("{source} (mount option key=FILE names another)")]
    Key {
        #[from]
        source: KeyError,
    },
    /// The cluster refused the mount or is unreachable.
    #[error("{source}{remedy}")]
    Cluster {
        source: ClientError,
        /// The remedy; empty if the cause already gives one.
        remedy: &'static str,
    },
    /// The read cache file cannot be created.
    #[error(
        "cannot create a read cache in {}: {source}; cache=DIRECTORY must exist and have cache_size=SIZE of free \
         space",
        dir.display()
    )]
    Cache { dir: PathBuf, source: io::Error },
    /// The FUSE mount failed.
    #[error("{} cannot be mounted: {source}{remedy}", mountpoint.display())]
    Fuse { mountpoint: PathBuf, source: io::Error, remedy: &'static str },
    /// Another daemon is serving the node socket.
    #[error(
        "{} is served by another forebay-client: give this mount the option node_socket=none, or a path of its \
         own",
        socket.display()
    )]
    SocketTaken { socket: PathBuf },
    /// The node socket cannot be created.
    #[error("{}: {source}; choose another path with the mount option node_socket=PATH, or use node_socket=none", socket.display())]
    Socket { socket: PathBuf, source: io::Error },
    /// The daemon cannot be started.
    #[error("{what}: {source}")]
    Start {
        /// The step that failed.
        what: String,
        source: io::Error,
    },
    /// The background daemon reported a failure.
    #[error("{text}")]
    Daemon {
        /// Its message.
        text: String,
    },
    /// The background daemon did not report in time.
    #[error("forebay-client (pid {pid}) is not ready after {seconds} s and was killed; see {}", log.display())]
    Silent {
        /// Its process id.
        pid: u32,
        /// How long the launcher waited.
        seconds: u64,
        log: PathBuf,
    },
    /// The final flush failed.
    #[error("some data could not be flushed before unmounting: {source}")]
    Flush { source: ClientError },
    /// The daemon has exited after a panic.
    #[error("a bug ended the mount: {text}; unmount it, mount it again, and report this message")]
    Panicked {
        /// The thread, the place in the source and the message.
        text: String,
    },
    /// The state that the previous program of a restart has saved cannot be read.
    #[error("cannot read the state of the running client: {0}, or unmount and mount again")]
    SavedState(#[from] forebay_wire::stored::FormatError),
    /// The dataset mount cannot be set up.
    #[error(
        "cannot mount datasets on {}: {source}; mount option datasets=DIRECTORY names another empty directory, and \
         datasets=none turns the dataset mount off",
        dir.display()
    )]
    Datasets {
        /// Its mountpoint.
        dir: PathBuf,
        source: io::Error,
    },
    /// The cache directory cannot hold passthrough copies.
    #[error("no passthrough to files in {}: {source}; cache= has to name a directory of a local filesystem, such as ext4, xfs or tmpfs, and not of an overlay", dir.display())]
    Passthrough { dir: PathBuf, source: io::Error },
}

/// Exit code of mount(8) for a failed mount.
const MOUNT_FAILED: u8 = 32;
/// Exit code of mount(8) for a wrong command line.
const WRONG_USAGE: u8 = 1;

impl MountError {
    /// The process's exit code, as mount(8) documents it.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Source { .. } | Self::Option { .. } => WRONG_USAGE,
            _ => MOUNT_FAILED,
        }
    }
}
