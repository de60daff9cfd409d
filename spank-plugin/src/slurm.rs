//! Implements the plugin's host interface with the SPANK API of the Slurm program that loaded it.

use std::env;
use std::ffi::{CStr, CString, c_char, c_int};
use std::ptr;

use crate::host::{Context, Host};
use crate::numbers;
use crate::options;
use crate::sys::{self, Handle, SpankOption};

/// Maximum size of a variable's value, in bytes. Linux cannot start a program with a longer one, so no usable value is
/// truncated.
const MAX_VALUE: usize = 128 << 10;

/// Help text of `--forebay=`. `forebay-site doctor` reads the plugin's release from it.
const SPEC_USAGE: &str =
    concat!("directives as in #FOREBAY lines, separated by ; (Forebay ", env!("CARGO_PKG_VERSION"), ")\0");

/// Slurm's SPANK handle, valid for one hook call.
pub struct Slurm {
    handle: *mut Handle,
}

impl Slurm {
    /// Wraps the handle of the current hook call.
    ///
    /// # Safety
    /// `handle` must be the one that Slurm passed to the running hook, and the result must not outlive that call.
    pub unsafe fn new(handle: *mut Handle) -> Self {
        Self { handle }
    }

    fn item_u32(&self, item: c_int) -> Option<u32> {
        let mut value = 0u32;
        // SAFETY: the handle belongs to the running hook call, and each requested item writes one 32-bit integer.
        let code = unsafe { sys::spank_get_item(self.handle, item, &raw mut value) };
        (code == numbers::SUCCESS).then_some(value)
    }
}

fn check(code: c_int) -> Result<(), i32> {
    if code == numbers::SUCCESS { Ok(()) } else { Err(code) }
}

/// Converts to a C string, truncating at the first NUL as C would.
fn c_string(text: &str) -> CString {
    CString::new(text.split('\0').next().unwrap_or_default()).unwrap_or_default()
}

/// Escapes control characters, so that a user's text cannot add lines to a log or drive the terminal.
fn printable(line: &str) -> String {
    line.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.to_string() }).collect()
}

impl Host for Slurm {
    fn context(&self) -> Context {
        // SAFETY: takes no argument and reads a variable of the loader.
        match unsafe { sys::spank_context() } {
            numbers::CTX_ALLOCATOR => Context::Allocator,
            numbers::CTX_LOCAL => Context::Local,
            numbers::CTX_REMOTE => Context::Remote,
            _ => Context::Other,
        }
    }

    fn job_id(&self) -> Option<u32> {
        self.item_u32(numbers::JOB_ID)
    }

    fn owner(&self) -> Option<(u32, u32)> {
        Some((self.item_u32(numbers::JOB_UID)?, self.item_u32(numbers::JOB_GID)?))
    }

    fn restart(&self) -> Option<u32> {
        self.item_u32(numbers::SLURM_RESTART_COUNT)
    }

    fn local_task(&self) -> Option<u32> {
        self.item_u32(numbers::TASK_ID)
    }

    fn machine(&self) -> String {
        // Epilog looks for the mark under Slurm's name for the node, which need not be its host name. Read it from
        // slurmstepd's own environment: the user can set the job's copy, which may also come from the submitting node.
        if let Some(name) = env::var("SLURMD_NODENAME").ok().filter(|name| !name.is_empty()) {
            return name;
        }
        let name = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        name.split('.').next().unwrap_or_default().to_owned()
    }

    fn getenv(&self, name: &str) -> Option<String> {
        let name = c_string(name);
        let mut buffer = vec![0u8; MAX_VALUE];
        let len = (MAX_VALUE - 1) as c_int;
        // SAFETY: the name is NUL-terminated, and at most `len` bytes are written to the buffer, which is longer.
        let code = unsafe { sys::spank_getenv(self.handle, name.as_ptr(), buffer.as_mut_ptr().cast::<c_char>(), len) };
        if code != numbers::SUCCESS && code != numbers::NOSPACE {
            return None;
        }
        CStr::from_bytes_until_nul(&buffer).ok().map(|value| value.to_string_lossy().into_owned())
    }

    fn setenv(&mut self, name: &str, value: &str) -> Result<(), i32> {
        let (name, value) = (c_string(name), c_string(value));
        // SAFETY: both strings are NUL-terminated and outlive the call, which copies them.
        check(unsafe { sys::spank_setenv(self.handle, name.as_ptr(), value.as_ptr(), 1) })
    }

    fn register_options(&mut self) -> Result<(), i32> {
        let options = [
            SpankOption {
                name: c"forebay".as_ptr(),
                arginfo: c"spec".as_ptr(),
                usage: SPEC_USAGE.as_ptr().cast(),
                has_arg: 1,
                val: options::SPEC,
                cb: Some(option_given),
            },
            SpankOption {
                name: c"forebay-strict".as_ptr(),
                arginfo: ptr::null(),
                usage: c"fail the job if a node has no Forebay view for it".as_ptr(),
                has_arg: 0,
                val: options::STRICT,
                cb: Some(option_given),
            },
            SpankOption {
                name: c"forebay-bypass".as_ptr(),
                arginfo: ptr::null(),
                usage: c"preload Forebay's kernel-bypass library into the job's tasks".as_ptr(),
                has_arg: 0,
                val: options::BYPASS,
                cb: Some(option_given),
            },
        ];
        for mut option in options {
            // SAFETY: the handle belongs to the running hook call; Slurm copies the option, whose strings are static.
            check(unsafe { sys::spank_option_register(self.handle, &raw mut option) })?;
        }
        Ok(())
    }

    fn own_env(&self, name: &str) -> Option<String> {
        env::var_os(name).map(|value| value.to_string_lossy().into_owned())
    }

    fn set_own_env(&mut self, name: &str, value: Option<&str>) {
        // SAFETY: sbatch and salloc are single-threaded when they call plugins, and Slurm rereads `environ`.
        unsafe { value.map_or_else(|| env::remove_var(name), |value| env::set_var(name, value)) };
    }

    fn set_submit_env(&mut self, name: &str, value: &str) -> Result<(), i32> {
        let (name, value) = (c_string(name), c_string(value));
        // SAFETY: both strings are NUL-terminated and outlive the call, which copies them.
        check(unsafe { sys::spank_job_control_setenv(self.handle, name.as_ptr(), value.as_ptr(), 1) })
    }

    fn forget_own_env(&mut self, prefix: &str, keep: &str) {
        for name in env::vars_os().map(|(name, _)| name) {
            if name.to_string_lossy().starts_with(prefix) && name != keep {
                // SAFETY: sbatch and salloc are single-threaded when they call plugins, and Slurm rereads `environ`.
                unsafe { env::remove_var(name) };
            }
        }
    }

    fn print_to_user(&mut self, line: &str) {
        let line = c_string(&printable(line));
        // SAFETY: the format takes one string, which is NUL-terminated and outlives the call.
        unsafe { sys::slurm_spank_log(c"%s".as_ptr(), line.as_ptr()) };
    }

    fn log_error(&mut self, line: &str) {
        let line = c_string(&printable(line));
        // SAFETY: the format takes one string, which is NUL-terminated and outlives the call.
        unsafe { sys::slurm_error(c"%s".as_ptr(), line.as_ptr()) };
    }
}

/// The callback that Slurm invokes for each option that the user gave.
extern "C" fn option_given(number: c_int, value: *const c_char, _remote: c_int) -> c_int {
    let kept = std::panic::catch_unwind(|| {
        // SAFETY: Slurm passes null or a NUL-terminated string that outlives the call.
        let value = (!value.is_null()).then(|| unsafe { CStr::from_ptr(value) }.to_string_lossy());
        options::keep(number, value.as_deref())
    });
    if kept.unwrap_or(false) { numbers::SUCCESS } else { -1 }
}
