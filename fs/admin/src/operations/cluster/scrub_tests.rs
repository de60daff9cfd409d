use super::*;

fn status(ended: u64, is_under_way: bool) -> Result<ScrubStatus, String> {
    // Every status includes the report of an old scrub.
    let last = Some(ScrubReport { chunks: 1, ..ScrubReport::default() });
    Ok(ScrubStatus { ended, last, current: is_under_way.then(ScrubReport::default) })
}

#[test]
fn wait_ends_with_the_requested_scrub() {
    let mut watch = Watch::default();
    assert!(watch.begins());
    assert!(!watch.on_reply(&status(3, true)) && !watch.begins());
    assert!(!watch.on_reply(&status(3, true)));
    assert!(watch.on_reply(&status(4, false)));
}

/// After a restart, an old report must not be mistaken for the result of the requested scrub.
#[test]
fn restarted_host_is_asked_again() {
    for misses in [0, 3] {
        let mut watch = Watch::default();
        assert!(!watch.on_reply(&status(0, true)));
        for _ in 0..misses {
            assert!(!watch.on_reply(&Err("it is down".into())));
        }
        assert!(!watch.on_reply(&status(0, false)));
        assert!(watch.begins());
        assert!(!watch.on_reply(&status(0, true)));
        assert!(watch.on_reply(&status(1, false)));
    }
}

#[test]
fn wait_ends_for_an_unreachable_host() {
    let mut watch = Watch::default();
    let silent = || Err("no reply".to_owned());
    for _ in 0..MISSES_MAX {
        assert!(!watch.on_reply(&silent()));
    }
    assert!(watch.on_reply(&silent()));
}

#[test]
fn a_scrub_that_was_running_is_followed_by_another() {
    let report = |begun_s| Some(ScrubReport { begun_s, damaged: 2, ..ScrubReport::default() });
    let (mut watch, running) = (Watch::default(), Ok(ScrubStatus { ended: 0, last: None, current: report(7) }));
    for reply in [&running, &Err("it restarts".into()), &running] {
        assert!(!watch.on_reply(reply) && !watch.begins());
    }
    assert!(!watch.on_reply(&Ok(ScrubStatus { ended: 1, last: report(7), current: None })) && watch.begins());
    // Another command has been quicker.
    assert!(!watch.on_reply(&Ok(ScrubStatus { ended: 1, last: report(7), current: report(9) })) && !watch.begins());
    assert!(watch.on_reply(&Ok(ScrubStatus { ended: 2, last: report(9), current: None })));
    assert_eq!(watch.earlier, report(7));
}
