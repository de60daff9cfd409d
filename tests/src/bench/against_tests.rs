use super::*;

fn noisy(ratio: f64, noise: f64) -> Ratio {
    Ratio::of([ratio * noise, ratio / noise].into_iter().cycle().take(60))
}

#[test]
fn a_ratio_is_resolved_only_if_both_controls_come_out_right() {
    let Ratio { mean, low, high } = noisy(2.0, 1.5);
    assert_eq!(format!("{mean:.2} {low:.2} {high:.2}"), "2.00 1.80 2.22");
    assert!(is_resolved(noisy(1.02, 1.1), noisy(1.1, 1.1)));
    assert!(!is_resolved(noisy(1.04, 1.1), noisy(1.1, 1.1)));
    assert!(!is_resolved(noisy(1.0, 1.1), noisy(1.1, 1.5)));
}
