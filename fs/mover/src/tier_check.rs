//! Checks whether an attached tier works on this host. The alert `tier-unreachable` and the jobs' retries both follow from it.

use std::sync::Arc;
use std::time::Duration;

use forebay_object::Tier;
use forebay_types::TierId;
use forebay_wire::map::TierEntry;
use forebay_wire::store::{StoreOption, StoreReport};
use forebay_wire::tier::TierError;
use futures::FutureExt;

use super::identity;
use super::stores::Stores;

/// A tier that takes longer for its check is not working.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Tries a tier with its settings and `options`. Fails unless it allows what it used to allow.
pub(crate) async fn try_attached(
    stores: &Arc<Stores>,
    id: TierId,
    url: String,
    options: Vec<StoreOption>,
    write: bool,
) -> Result<StoreReport, TierError> {
    let (is_unchanged, settings) = (options.is_empty(), stores.tiers.settings(id).await?.with(options));
    let report = Tier::try_out(&url, &settings, write).await?;
    let refusal = report.features.iter().find(|it| it.name == "list").and_then(|it| it.problem.as_ref());
    if let Some(problem) = refusal.filter(|_| is_unchanged)
        && identity::was_listable(stores, id).await?
    {
        let reason = format!("the store refuses a listing that it used to allow: {problem}");
        return Err(TierError::Rejected { url, reason });
    }
    let store = Tier::open_with(&url, &settings, None)?;
    identity::need_writable(stores, id, &store).await?;
    Ok(report)
}

/// Turns a refusal into [`TierError::TierFault`] if its tier, among those that `may_be` accepts, is the cause.
pub(crate) async fn explain(stores: &Arc<Stores>, may_be: impl Fn(&TierEntry) -> bool, error: TierError) -> TierError {
    let (TierError::Forbidden { url, reason } | TierError::Rejected { url, reason }) = &error else { return error };
    let Some(map) = stores.cluster().known_map() else { return error };
    let contains = |tier: &TierEntry| {
        url.strip_prefix(tier.url.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let tier = map.tiers.iter().filter(|tier| may_be(tier) && contains(tier)).max_by_key(|tier| tier.url.len());
    let Some(tier) = tier else { return error };
    let works = async {
        try_attached(stores, tier.id, tier.url.clone(), Vec::new(), false).await?;
        // The refused request may have had the settings from before a repair.
        stores.refresh_map().await?;
        stores.tier(tier.id).await?;
        Ok::<_, TierError>(!stores.tiers.has_new_settings(tier.id))
    };
    if !matches!(tokio::time::timeout(TIMEOUT, works.boxed()).await, Ok(Ok(true))) {
        let is_denial = matches!(error, TierError::Forbidden { .. });
        return TierError::TierFault { url: url.clone(), reason: reason.clone(), is_denial };
    }
    error
}
