use std::sync::Arc;
use std::time::Instant;

use proptest::prelude::*;

use super::*;
use crate::metadata::TICK;

const TERM: u64 = 7;
/// The shortest time after hearing from a leader in which followers can elect another. Their next tick may come at
/// once, and the rest at the minimum tick interval.
const OTHERS_WAIT_NS: u64 = (ELECTION_TICKS as u64 - 1) * TICK_LEAST.as_nanos() as u64;

fn leads(confirmed_ns: Option<u64>) -> LeadState {
    LeadState { leader: Some(HostId(1)), ready: Some(TERM), confirmed_ns }
}

fn deposed() -> LeadState {
    LeadState { leader: Some(HostId(2)), ready: None, confirmed_ns: None }
}

fn lead(state: LeadState) -> Arc<Lead> {
    let lead = Lead::new();
    lead.set(state);
    Arc::new(lead)
}

/// The lease must end before another leader can be elected, and must span several confirmations.
const _: () = {
    assert!(TICK_LEAST.as_nanos() < TICK.as_nanos());
    // Tolerate 1% of clock drift. Clocks that drift more are broken.
    assert!(LEASE_NS < OTHERS_WAIT_NS / 100 * 99);
    let confirm_ns = crate::metadata::driver::CONFIRM_TICKS as u64 * TICK.as_nanos() as u64;
    assert!(LEASE_NS / confirm_ns >= 4);
};

proptest! {
    /// Another leader may exist from `OTHERS_WAIT_NS` after the last confirmation, measured by a clock that is 1%
    /// faster than ours. This replica must not serve a read that arrives later than that.
    #[test]
    fn no_read_is_served_once_another_leader_is_possible(
        confirmed in proptest::option::of(0_u64..4_000_000_000), since in 0_u64..4_000_000_000, took in 0_u64..1_500_000_000
    ) {
        let (permit, now) = (Permit { term: TERM, since_ns: since }, since + took);
        if leads(confirmed).allows(permit, now) {
            let confirmed = confirmed.expect("nothing is answered where nothing was confirmed");
            prop_assert!(since < confirmed + OTHERS_WAIT_NS / 100 * 99, "{since} against {confirmed}");
            let in_time = now < confirmed + OTHERS_WAIT_NS / 100 * 99;
            prop_assert!(in_time || confirmed >= since, "read until {now}, which {confirmed} does not vouch for");
        }
    }

    #[test]
    fn read_within_the_lease_needs_no_confirmation(confirmed in any::<u32>(), age in 0..LEASE_NS) {
        let (confirmed, now) = (u64::from(confirmed), u64::from(confirmed) + age);
        let (permit, old) = (Permit { term: TERM, since_ns: now }, Permit { term: TERM - 1, since_ns: now });
        prop_assert!(leads(Some(confirmed)).allows(permit, now));
        prop_assert!(!leads(Some(confirmed)).allows(old, now), "of another term");
        prop_assert!(!deposed().allows(permit, now));
    }
}

/// Treating "never confirmed" as "confirmed at time 0" would give a host a lease for its first 0.8 s.
#[test]
fn host_start_is_not_a_confirmation() {
    for now in [0, 1, LEASE_NS - 1] {
        assert!(!leads(None).allows(Permit { term: TERM, since_ns: now }, now));
    }
}

#[tokio::test]
async fn read_waits_for_a_confirmation_after_its_arrival() {
    let (arrived, old) = (10 * LEASE_NS, Some(LEASE_NS));
    let lead = lead(leads(old));
    let permit = lead.begin(arrived).unwrap();
    let waiting = lead.clone();
    let read = tokio::spawn(async move { waiting.confirm(permit, arrived + LEASE_NS).await });
    tokio::task::yield_now().await;
    // This confirmation predates the read, and its lease has expired.
    lead.set(leads(Some(arrived - 1)));
    tokio::task::yield_now().await;
    assert!(!read.is_finished(), "answered with what was confirmed before it came");
    lead.set(leads(Some(arrived)));
    assert_eq!(read.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn deposed_leader_redirects_a_waiting_read() {
    let lead = lead(leads(None));
    let permit = lead.begin(LEASE_NS).unwrap();
    let (waiting, start) = (lead.clone(), Instant::now());
    let read = tokio::spawn(async move { waiting.confirm(permit, LEASE_NS).await });
    tokio::task::yield_now().await;
    lead.set(deposed());
    assert_eq!(read.await.unwrap(), Err(Some(HostId(2))));
    assert!(start.elapsed() < CONFIRM_WAIT, "it waited for what cannot come");
    assert_eq!(lead.begin(LEASE_NS).err(), Some(Some(HostId(2))));
}

#[tokio::test]
async fn partitioned_leader_serves_no_reads() {
    let lead = lead(leads(Some(0)));
    let now = OTHERS_WAIT_NS;
    let permit = lead.begin(now).unwrap();
    assert_eq!(lead.confirm(permit, now).await, Err(Some(HostId(1))));
}
