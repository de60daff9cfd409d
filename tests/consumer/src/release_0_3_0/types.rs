//! The exports that `forebay-types` gained in release 0.3.0.

use forebay_types::glob::Glob;
use forebay_types::{Cred, FsId, SessionId, StripeId, size};

use crate::Value;

fn use_cred() {
    let _: fn(Cred) -> Cred = Cred::checked_by_kernel;
    let _: fn(&Cred) -> bool = Cred::is_checked_by_kernel;
}

fn use_glob() {
    implements!(Glob: Value);
    let _: fn(&str) -> Option<Glob> = Glob::parse;
    let _: fn(&Glob, &str) -> bool = Glob::matches;
    let _: fn(&Glob, &str) -> bool = Glob::may_match_below;
    let _: fn(&Glob, &str) -> bool = Glob::matches_all_below;
}

fn use_session_id() {
    let _: fn(u32, u64) -> SessionId = SessionId::of_credential;
    let _: fn(SessionId) -> u32 = SessionId::credential;
    let _: fn(SessionId) -> u64 = SessionId::number;
}

fn use_stripe_id() {
    let _: u32 = StripeId::MAX_TAG;
    let _: fn(StripeId) -> u32 = StripeId::tag;
    let _: fn(StripeId, FsId) -> StripeId = StripeId::tagged;
}

fn use_size() {
    let _: &[(&str, u64)] = size::UNITS;
    let _: fn(&str) -> Option<u64> = size::unit_of;
    let _: fn(&str) -> Result<u64, String> = size::parse_exact;
    let _: fn(u64) -> String = size::print_size;
    let _: fn(&str) -> Result<u64, String> = size::parse_size;
}
