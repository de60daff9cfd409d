use super::*;
use crate::MountOptions;
use crate::fuse::session::session_settings;

#[test]
fn each_listed_core_gets_a_reader() {
    let options = MountOptions::parse("cores=8:2-4:3,ro", false).unwrap();
    assert_eq!(options.cores, [2, 3, 4, 8]);
    assert_eq!(session_settings(&options, 0).readers, 4);
    assert_eq!(session_settings(&MountOptions::parse("cores=0", false).unwrap(), 0).readers, 2);
}

#[test]
fn bad_lists_show_the_syntax() {
    for list in ["", "x", "1:", "-1", "5-2", "1-2-3", "0-99999999", "1,3", "1,3-4"] {
        let text = MountOptions::parse(&format!("cores={list}"), list.contains(',')).unwrap_err().to_string();
        assert!(text.contains("cores=2-5:8"), "{list}: {text}");
    }
}

#[test]
fn core_outside_the_affinity_is_refused() {
    let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap();
    let first = |is_set: bool| (0..=CpuSet::count()).find(|core| allowed.is_set(*core).unwrap_or(false) == is_set);
    let (inside, outside) = (first(true).unwrap(), first(false).unwrap());
    check(&[inside]).unwrap();
    let text = check(&[inside, outside]).unwrap_err().to_string();
    assert!(text.contains(&format!("core {outside},")) && text.contains("Cpus_allowed_list"), "{text}");
}
