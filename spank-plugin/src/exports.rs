//! The symbols that Slurm looks for. Nothing else is exported, to avoid clashes with other plugins.

use std::ffi::{CStr, c_char, c_int, c_uint};

use crate::dispatch::{Hook, OK, dispatch};
use crate::host::{Context, Host};
use crate::slurm::Slurm;
use crate::sys::Handle;
use crate::{numbers, options, shell};

/// Maximum number of `plugstack.conf` arguments that are read.
const MAX_ARGS: usize = 64;

#[unsafe(export_name = "plugin_name")]
static PLUGIN_NAME: [u8; 8] = *b"forebay\0";
#[unsafe(export_name = "plugin_type")]
static PLUGIN_TYPE: [u8; 6] = *b"spank\0";
/// Slurm loads the plugin only if this matches its own version, apart from the last number.
#[unsafe(export_name = "plugin_version")]
static PLUGIN_VERSION: c_uint = include!(concat!(env!("OUT_DIR"), "/slurm_version.rs"));
#[unsafe(export_name = "spank_plugin_version")]
static SPANK_PLUGIN_VERSION: c_uint = 1;
/// Makes Slurm 25.05 and later treat a failed plugin init as a job failure instead of a node failure.
#[unsafe(export_name = "slurm_spank_init_failure_mode")]
static INIT_FAILURE_MODE: c_int = numbers::JOB_FAILURE;

/// Called when Slurm has loaded the plugin.
///
/// # Safety
/// Only Slurm may call this or any other hook here: `handle` must be Slurm's, and `argv` must hold `argc` strings.
#[unsafe(export_name = "slurm_spank_init")]
unsafe extern "C" fn spank_init(handle: *mut Handle, argc: c_int, argv: *const *const c_char) -> c_int {
    // SAFETY: the arguments are passed on unchanged from Slurm.
    unsafe { enter(Hook::Init, handle, argc, argv) }
}

/// Called when Slurm has passed all options to the plugin.
///
/// # Safety
/// As [`spank_init`].
#[unsafe(export_name = "slurm_spank_init_post_opt")]
unsafe extern "C" fn spank_init_post_opt(handle: *mut Handle, argc: c_int, argv: *const *const c_char) -> c_int {
    // SAFETY: the arguments are passed on unchanged from Slurm.
    unsafe { enter(Hook::InitPostOpt, handle, argc, argv) }
}

/// Called just before Slurm starts a task, while the process is still root.
///
/// # Safety
/// As [`spank_init`].
#[unsafe(export_name = "slurm_spank_task_init_privileged")]
unsafe extern "C" fn spank_task_init_privileged(handle: *mut Handle, argc: c_int, argv: *const *const c_char) -> c_int {
    // SAFETY: the arguments are passed on unchanged from Slurm.
    unsafe { enter(Hook::TaskInitPrivileged, handle, argc, argv) }
}

/// Called just before Slurm starts a task, as its user.
///
/// # Safety
/// As [`spank_init`].
#[unsafe(export_name = "slurm_spank_task_init")]
unsafe extern "C" fn spank_task_init(handle: *mut Handle, argc: c_int, argv: *const *const c_char) -> c_int {
    // SAFETY: the arguments are passed on unchanged from Slurm.
    unsafe { enter(Hook::TaskInit, handle, argc, argv) }
}

/// # Safety
/// As [`spank_init`].
unsafe fn enter(hook: Hook, handle: *mut Handle, argc: c_int, argv: *const *const c_char) -> c_int {
    let entered = std::panic::catch_unwind(|| {
        // SAFETY: the caller guarantees that `argv` is valid.
        let args = unsafe { arguments(argc, argv) };
        // SAFETY: the caller guarantees that the handle is valid, and `host` does not outlive this call.
        let mut host = unsafe { Slurm::new(handle) };
        if hook == Hook::InitPostOpt && host.context() == Context::Allocator && options::kept().spec.is_some() {
            shell::prepare();
        }
        dispatch(hook, &mut host, &args)
    });
    // Only reading the arguments can have panicked, because `dispatch` catches its own panics.
    entered.unwrap_or(OK)
}

/// # Safety
/// `argv` must be null or point to `argc` NUL-terminated strings.
unsafe fn arguments(argc: c_int, argv: *const *const c_char) -> Vec<String> {
    if argv.is_null() {
        return Vec::new();
    }
    let count = usize::try_from(argc).unwrap_or(0).min(MAX_ARGS);
    // SAFETY: the caller guarantees that `argv` points to `argc` strings.
    let pointers = (0..count).map(|i| unsafe { *argv.add(i) }).filter(|pointer| !pointer.is_null());
    // SAFETY: the caller guarantees that each string is NUL-terminated.
    pointers.map(|pointer| unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned()).collect()
}
