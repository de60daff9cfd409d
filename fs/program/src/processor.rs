//! Checks that the processor has the instructions that our C and C++ libraries are compiled for.
//!
//! Without the check, a program would die with `SIGILL` at its first write.

/// A library that needs more than the architecture's base instructions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Library {
    /// Reed-Solomon coding, which its crate compiles for Haswell on x86-64.
    ErasureCoding,
    /// RocksDB, with the flags in `fs/storage/build-rocksdb`.
    RocksDb,
}

/// An instruction set, by its name in `/proc/cpuinfo`, and whether this processor has it.
type Feature = (&'static str, bool);

/// Prints a message and exits with `exit_code` if this processor cannot run one of `libraries`.
pub fn require(program: &str, libraries: &[Library], exit_code: u8) {
    let needed: Vec<Feature> = libraries.iter().copied().flat_map(features).collect();
    if let Some(message) = refusal(&needed) {
        eprintln!("{program}: {message}");
        std::process::exit(exit_code.into());
    }
}

fn refusal(needed: &[Feature]) -> Option<String> {
    let missing: Vec<&str> = needed.iter().filter(|(_, present)| !present).map(|(name, _)| *name).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "this processor lacks instructions that the program was built for: {}. Use a newer machine; in a virtual \
             machine, choose the host's processor model (QEMU: -cpu host)",
            missing.join(", ")
        )
    })
}

#[cfg(target_arch = "x86_64")]
fn features(library: Library) -> Vec<Feature> {
    use std::arch::is_x86_feature_detected as has;
    match library {
        Library::ErasureCoding => vec![("avx2", has!("avx2")), ("bmi1", has!("bmi1")), ("bmi2", has!("bmi2"))],
        Library::RocksDb => vec![("sse4_2", has!("sse4.2")), ("pclmulqdq", has!("pclmulqdq"))],
    }
}

#[cfg(target_arch = "aarch64")]
fn features(library: Library) -> Vec<Feature> {
    use std::arch::is_aarch64_feature_detected as has;
    match library {
        Library::ErasureCoding => Vec::new(),
        Library::RocksDb => vec![("crc32", has!("crc")), ("aes", has!("aes"))],
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn features(_: Library) -> Vec<Feature> {
    Vec::new()
}

#[cfg(test)]
#[path = "processor_tests.rs"]
mod tests;
