//! The conformance cases, one file per topic.

mod access;
mod attributes;
mod content;
mod lists;
mod making;
mod names;
mod ownership;
mod removing;
mod renaming;
mod times;
mod xattrs;

/// A POSIX rule and a script that tests it.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// A short statement of the rule.
    pub name: &'static str,
    /// Its script; see [`super::script`].
    pub script: &'static str,
}

const fn case(name: &'static str, script: &'static str) -> Case {
    Case { name, script }
}

/// The cases that every filesystem must pass.
pub fn all() -> Vec<Case> {
    [
        access::CASES,
        attributes::CASES,
        content::CASES,
        lists::CASES,
        making::CASES,
        names::CASES,
        ownership::CASES,
        removing::CASES,
        renaming::CASES,
        times::CASES,
        xattrs::CASES,
    ]
    .concat()
}

/// Cases that can fail when two mounts alternate on kernels before Linux 6.18. One mount's kernel still caches a
/// directory under its old parent after the other mount has moved it, and a cross-directory rename that finds it there
/// fails with `ESTALE`. Invalidating the directory on such a kernel means waiting for a kernel lock that another
/// operation may hold forever.
pub const NOT_ON_TWO: [&str; 1] = ["a moved folder must be writable to its mover"];

/// Additional cases that Forebay must pass but local filesystems need not.
pub fn ours() -> Vec<Case> {
    content::LARGEST.to_vec()
}
