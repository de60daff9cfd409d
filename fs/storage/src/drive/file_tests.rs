use super::*;

#[test]
fn the_lock_table_names_the_holder() {
    let table =
        "1: POSIX  ADVISORY  READ 11 fe:00:99 0 EOF\n2: FLOCK  ADVISORY  WRITE 4711 fe:00:99 0 EOF\n2: -> FLOCK";
    assert_eq!(holder_in(table, "99"), Some(4711));
    assert_eq!(holder_in(table, "9"), None);
}

#[test]
fn zombie_process_is_not_running() {
    assert!(is_running(std::process::id()));
    let mut child = std::process::Command::new("true").spawn().unwrap();
    let until = Instant::now() + Duration::from_secs(60);
    while is_running(child.id()) {
        assert!(Instant::now() < until, "`true` has not ended after a minute");
        thread::yield_now();
    }
    child.wait().unwrap();
    assert!(!is_running(child.id()));
}
