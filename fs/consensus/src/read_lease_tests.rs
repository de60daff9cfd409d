use proptest::prelude::*;

use super::*;

const TERM: u64 = 7;
/// The shortest time after hearing from a leader in which followers can elect another. Their next tick may come at
/// once, and the rest at the minimum tick interval.
const OTHERS_WAIT_NS: u64 = (ELECTION_TICKS as u64 - 1) * MIN_TICK_NS;

fn leads(confirmed_ns: Option<u64>) -> Leadership {
    Leadership { leader: Some(HostId(1)), ready: Some(TERM), confirmed_ns }
}

fn deposed() -> Leadership {
    Leadership { leader: Some(HostId(2)), ready: None, confirmed_ns: None }
}

/// The lease must end before another leader can be elected, with 1% of clock drift. Clocks that drift more are broken.
const _: () = assert!(READ_LEASE_NS < OTHERS_WAIT_NS / 100 * 99);

proptest! {
    /// Another leader may exist from `OTHERS_WAIT_NS` after the last confirmation, measured by a clock that is 1%
    /// faster than ours. This replica must not serve a read that arrives later than that.
    #[test]
    fn no_read_is_served_once_another_leader_is_possible(
        confirmed in proptest::option::of(0_u64..4_000_000_000), since in 0_u64..4_000_000_000, took in 0_u64..1_500_000_000
    ) {
        let (permit, now) = (ReadPermit { term: TERM, since_ns: since }, since + took);
        if leads(confirmed).allows(permit, now) {
            let confirmed = confirmed.expect("nothing is answered where nothing was confirmed");
            prop_assert!(since < confirmed + OTHERS_WAIT_NS / 100 * 99, "{since} against {confirmed}");
            let in_time = now < confirmed + OTHERS_WAIT_NS / 100 * 99;
            prop_assert!(in_time || confirmed >= since, "read until {now}, which {confirmed} does not vouch for");
        }
    }

    #[test]
    fn read_within_the_lease_needs_no_confirmation(confirmed in any::<u32>(), age in 0..READ_LEASE_NS) {
        let (confirmed, now) = (u64::from(confirmed), u64::from(confirmed) + age);
        let (permit, old) = (ReadPermit { term: TERM, since_ns: now }, ReadPermit { term: TERM - 1, since_ns: now });
        prop_assert!(leads(Some(confirmed)).allows(permit, now));
        prop_assert!(!leads(Some(confirmed)).allows(old, now), "of another term");
        prop_assert!(!deposed().allows(permit, now));
    }
}

/// Treating "never confirmed" as "confirmed at time 0" would give a host a lease for its first 0.8 s.
#[test]
fn host_start_is_not_a_confirmation() {
    for now in [0, 1, READ_LEASE_NS - 1] {
        assert!(!leads(None).allows(ReadPermit { term: TERM, since_ns: now }, now));
    }
}

#[test]
fn follower_names_the_leader_instead_of_starting_a_read() {
    assert_eq!(deposed().begin(0).err(), Some(Some(HostId(2))));
    assert_eq!(Leadership::default().begin(0).err(), Some(None));
}

#[test]
fn expired_lease_needs_a_confirmation_after_the_read_arrived() {
    let (arrived, finished) = (2 * READ_LEASE_NS, 4 * READ_LEASE_NS);
    let permit = leads(None).begin(arrived).unwrap();
    assert!(!leads(Some(arrived - 1)).allows(permit, finished));
    assert!(leads(Some(arrived)).allows(permit, finished));
    assert!(leads(None).is_same_term(permit));
    assert!(!deposed().is_same_term(permit));
}
