use super::*;

fn counter(count: f64, of: Option<f64>) -> Counter {
    Counter { name: "n", units: ("u/op", "u/GiB"), count, of }
}

#[test]
fn counters_are_per_operation_unless_they_have_a_divisor() {
    assert_eq!(grown(&counter(30.0, None), &counter(10.0, None), 5.0), Some(4.0));
    assert_eq!(grown(&counter(30.0, Some(9.0)), &counter(10.0, Some(1.0)), 5.0), Some(2.5));
    assert_eq!(grown(&counter(30.0, Some(9.0)), &counter(10.0, Some(9.0)), 5.0), None, "nothing was put");
}
