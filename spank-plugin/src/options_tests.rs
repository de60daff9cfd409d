use super::*;
use std::path::Path;

#[test]
fn options_are_kept_with_every_value() {
    assert_eq!(kept(), UserOptions::default());
    assert!(keep(SPEC, Some("scratch")) && keep(SPEC, Some("in s3://org/set/ as=set")) && keep(STRICT, None));
    assert_eq!(kept(), UserOptions { spec: Some("in s3://org/set/ as=set".to_owned()), strict: true, bypass: false });
    assert_eq!((end_component().values.len(), end_component().first_component), (2, Some(2)));
    assert!(keep(BYPASS, None) && kept().bypass);
    assert!(!keep(SPEC, None) && !keep(4, None));
}

#[test]
fn arguments_of_plugstack_conf() {
    assert_eq!(PluginArgs::parse(&[]).job_dir, Path::new(DEFAULT_JOB_DIR));
    let args = PluginArgs::parse(&["job_dir=/srv/job".to_owned(), "strict=yes".to_owned(), "job_dir=rel".to_owned()]);
    assert_eq!(args.socket, Path::new(DEFAULT_SOCKET));
    assert_eq!(args.job_dir, Path::new("/srv/job"));
    assert_eq!(args.unknown, ["strict=yes", "job_dir=rel"]);
    let wrong = ["bypass=yes", "bypass_library=b.so", "bypass_library=/a:b.so"].map(str::to_owned);
    let args = PluginArgs::parse(&wrong);
    assert_eq!((args.bypass, args.bypass_library, args.unknown), (false, None, wrong.to_vec()));
}
