use super::*;

#[test]
fn remount_changes_kernel_flags_and_accepts_repeated_options() {
    let of_kernel = "ro,remount,nosuid,noexec,relatime,user_id=0,group_id=0,default_permissions,allow_other";
    let options = changed("rw,timeo=5", of_kernel, false).unwrap();
    assert!(options.read_only && !options.exec);
    let options = changed("ro,noexec,noatime,timeo=5,key=/k", "rw,remount,noatime,timeo=5,key=/k", false).unwrap();
    assert!(!options.read_only && options.exec && options.no_atime);
}

#[test]
fn remount_refuses_what_it_cannot_change() {
    for (running, list, part) in [
        ("timeo=5", "remount,ro,timeo=9", "'timeo=9' cannot be set"),
        ("", "remount,sync", "'sync' cannot be set"),
        ("noatime", "remount,rw", "'noatime' cannot be left out"),
        ("", "remount,fast", "'fast' is not known"),
    ] {
        let text = changed(running, list, false).unwrap_err().to_string();
        assert!(text.contains(part), "{list}: {text}");
    }
}
