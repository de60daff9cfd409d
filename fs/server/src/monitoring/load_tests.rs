use super::*;

#[test]
fn load_is_per_drive_and_rises_at_once_and_fades() {
    let load = ClientLoad::default();
    assert_eq!(load.at(1_000, 4), 0.0);
    load.add(Duration::from_millis(100));
    assert_eq!(load.at(1_100, 4), 0.25);
    load.add(Duration::from_secs(9));
    assert_eq!([1_110, 1_200, 1_700, 2_200].map(|now_ms| load.at(now_ms, 4)), [0.25, 1.0, 0.5, 0.25]);
}
