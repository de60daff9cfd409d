use super::*;

fn kernel(minor: u32, flags: u64) -> InitRequest {
    InitRequest { major: 7, minor, max_readahead: 128 << 10, flags }
}

#[test]
fn requested_and_offered_flags_are_accepted() {
    let settings = Settings::default();
    let (negotiated, reply) = agree(&kernel(38, u64::MAX), &settings).unwrap();
    assert_eq!(reply.flags, settings.flags | init::INIT_EXT);
    assert_eq!((reply.minor, reply.max_readahead), (38, 128 << 10));
    assert_eq!((negotiated.write_bytes, reply.max_write, reply.max_pages), (1 << 20, 1 << 20, 256));
    assert!(negotiated.dialect().setxattr_ext);
    // A newer kernel uses this crate's version.
    assert_eq!(agree(&kernel(99, 0), &settings).unwrap().1.minor, MINOR);
}

#[test]
fn features_missing_in_older_kernels_are_dropped() {
    let settings =
        Settings { flags: init::MAX_PAGES | init::SETXATTR_EXT | init::DIRECT_IO_ALLOW_MMAP, ..Settings::default() };
    let (negotiated, reply) = agree(&kernel(27, init::ASYNC_READ), &settings).unwrap();
    assert_eq!((reply.flags, reply.max_pages, reply.max_write), (0, 32, 128 << 10));
    assert!(!negotiated.dialect().setxattr_ext);
    assert!(agree(&kernel(23, u64::MAX), &settings).is_none());
    assert!(agree(&InitRequest { major: 8, ..kernel(0, 0) }, &settings).is_none());
}

#[test]
fn dentry_expiry_is_found_by_flag_or_by_version() {
    let expires = |minor, flags| agree(&kernel(minor, flags), &Settings::default()).unwrap().0.expires_names;
    // RHEL 8.9 and RHEL 9.5.
    assert!(expires(34, init::INIT_EXT | init::HAS_EXPIRE_ONLY));
    assert!(expires(36, init::INIT_EXT | init::HAS_EXPIRE_ONLY));
    // Linux 6.1 lacks the feature, and 6.2 has it without the flag.
    assert!(!expires(37, init::INIT_EXT));
    assert!(expires(38, init::INIT_EXT));
}
