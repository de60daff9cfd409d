use super::*;

/// Starts `requests` requests, and returns how many each of three endpoints got.
fn spread(balancer: &mut Balancer, requests: usize, sequential: bool) -> [usize; 3] {
    let mut counts = [0; 3];
    for _ in 0..requests {
        let endpoint = balancer.begin();
        counts[endpoint] += 1;
        if sequential {
            balancer.end(endpoint);
        }
    }
    counts
}

#[test]
fn requests_follow_the_weights() {
    for sequential in [false, true] {
        assert_eq!(spread(&mut Balancer::new([1, 2, 3]), 60, sequential), [10, 20, 30]);
    }
}

#[test]
fn a_slow_endpoint_gets_no_more_requests() {
    let mut balancer = Balancer::new([1, 1, 1]);
    assert_eq!(balancer.begin(), 0);
    assert_eq!(spread(&mut balancer, 20, true), [0, 10, 10]);
}

#[test]
fn an_endpoint_that_is_down_is_used_only_if_all_are() {
    let mut balancer = Balancer::new([5, 1, 1]);
    assert!(balancer.mark_down(0) && !balancer.mark_down(0));
    assert_eq!(spread(&mut balancer, 10, true), [0, 5, 5]);
    assert!(balancer.mark_down(2) && balancer.mark_down(1) && !balancer.any_is_up());
    for expected in [0, 2, 1, 0] {
        assert_eq!(balancer.begin(), expected);
        balancer.end(expected);
        balancer.mark_down(expected);
    }
    (0..3).for_each(|endpoint| balancer.mark_up(endpoint));
    assert_eq!(spread(&mut balancer, 14, true), [10, 2, 2]);
}
