use std::sync::Arc;
use std::time::Instant;

use forebay_consensus::{ELECTION_TICKS, MIN_TICK_NS, READ_LEASE_NS};

use super::*;
use crate::metadata::TICK;

const TERM: u64 = 7;

fn leads(confirmed_ns: Option<u64>) -> Leadership {
    Leadership { leader: Some(HostId(1)), ready: Some(TERM), confirmed_ns }
}

fn deposed() -> Leadership {
    Leadership { leader: Some(HostId(2)), ready: None, confirmed_ns: None }
}

fn lead(state: Leadership) -> Arc<LeaderLease> {
    let lead = LeaderLease::new();
    lead.set(state);
    Arc::new(lead)
}

/// The lease must span several confirmations.
const _: () = {
    assert!(MIN_TICK_NS < TICK.as_nanos() as u64);
    let confirm_ns = forebay_consensus::IDLE_CONFIRM_TICKS as u64 * TICK.as_nanos() as u64;
    assert!(READ_LEASE_NS / confirm_ns >= 4);
};

#[tokio::test]
async fn read_waits_for_a_confirmation_after_its_arrival() {
    let (arrived, old) = (10 * READ_LEASE_NS, Some(READ_LEASE_NS));
    let lead = lead(leads(old));
    let permit = lead.begin(arrived).unwrap();
    let waiting = lead.clone();
    let read = tokio::spawn(async move { waiting.confirm(permit, arrived + READ_LEASE_NS).await });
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
    let permit = lead.begin(READ_LEASE_NS).unwrap();
    let (waiting, start) = (lead.clone(), Instant::now());
    let read = tokio::spawn(async move { waiting.confirm(permit, READ_LEASE_NS).await });
    tokio::task::yield_now().await;
    lead.set(deposed());
    assert_eq!(read.await.unwrap(), Err(Some(HostId(2))));
    assert!(start.elapsed() < Duration::from_nanos(CONFIRM_TIMEOUT_NS), "it waited for what cannot come");
    assert_eq!(lead.begin(READ_LEASE_NS).err(), Some(Some(HostId(2))));
}

#[tokio::test]
async fn partitioned_leader_serves_no_reads() {
    let lead = lead(leads(Some(0)));
    // The earliest time at which the followers can have elected another leader.
    let now = (u64::from(ELECTION_TICKS) - 1) * MIN_TICK_NS;
    let permit = lead.begin(now).unwrap();
    assert_eq!(lead.confirm(permit, now).await, Err(Some(HostId(1))));
}
