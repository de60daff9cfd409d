//! Tells a refusal that a broken tier has caused from one that a user must correct.
//!
//! Both keep their kind of error, because the exit codes of commands follow from it. The first has a note after its reason.

use forebay_wire::tier::TierError;

const NOTE: &str = "; the tier itself is not working, see 'forebay alerts'";

/// The URL of an error that either a tier or a user can have caused.
pub fn url_of(error: &TierError) -> Option<&str> {
    match error {
        TierError::Forbidden { url, .. } | TierError::Rejected { url, .. } => Some(url),
        _ => None,
    }
}

/// Records that the tier has caused a refusal.
pub fn mark_tier_fault(error: &mut TierError) {
    if !is_tier_fault(error)
        && let TierError::Forbidden { reason, .. } | TierError::Rejected { reason, .. } = error
    {
        reason.push_str(NOTE);
    }
}

/// Whether [`mark_tier_fault`] has marked an error.
pub fn is_tier_fault(error: &TierError) -> bool {
    matches!(error, TierError::Forbidden { reason, .. } | TierError::Rejected { reason, .. } if reason.ends_with(NOTE))
}
