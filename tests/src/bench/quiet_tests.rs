use super::*;

#[test]
fn quiet_threshold_is_slightly_above_idle() {
    let rest = IdleUsage { server_cpu: 0.2, client_cpu: 0.0, written: 0.0 };
    let seen = |server_cpu, client_cpu| IdleUsage { server_cpu, client_cpu, written: 1e9 };
    assert!(rest.is_near(&seen(0.1, 0.0)));
    assert!(rest.is_near(&seen(0.2, 0.19)));
    assert!(!rest.is_near(&seen(0.2, 0.21)), "whoever it is that works");
    assert!(IdleUsage::default().is_near(&seen(0.05, 0.05)), "a few ticks of the clock are nothing");
    assert!(!IdleUsage::default().is_near(&seen(0.2, 0.0)));
}
