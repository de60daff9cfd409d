//! Fails to compile if a change would break a Rust program that was written for a release.
//!
//! The modules up to that of a release use all that `forebay-client`, `forebay-types`, `forebay-directive` and
//! `forebay-site-config` exported in it. Nothing here is public or called, so the compiler checks the types and
//! generates no code. "The Rust API" in `docs/internals/formats.md` says what to do about an error in this crate.

#![forbid(unsafe_code)]
#![allow(dead_code, reason = "the code is only type-checked")]
#![allow(deprecated, reason = "deprecated names must keep working")]
#![allow(clippy::type_complexity, reason = "signatures are written out in full")]

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Compiles only if the type has these bounds.
macro_rules! implements {
    ($type:ty: $($bounds:tt)+) => {{
        fn check<T: $($bounds)+>() {}
        check::<$type>();
    }};
}

mod release_0_1_0;
mod release_0_2_0;
mod release_0_3_0;

/// Stands for a value of the type.
fn any<T>() -> T {
    unreachable!("nothing in this crate is called")
}

/// Accepts a future that returns `T` and can move between threads.
fn future<T>(_: impl Future<Output = T> + Send) {}

trait Portable: Send + Sync + Unpin {}
impl<T: Send + Sync + Unpin> Portable for T {}

trait Value: Portable + Clone + Debug + Eq {}
impl<T: Portable + Clone + Debug + Eq> Value for T {}

trait Serde: Serialize + DeserializeOwned {}
impl<T: Serialize + DeserializeOwned> Serde for T {}
