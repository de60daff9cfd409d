use super::cluster::scrub::Scrub;
use super::filesystem::{self, fsck::Check, quota};
use super::tier::{policy, transfer};
use super::*;

fn event<O: Operation>(arguments: &str) -> Option<Category> {
    let matches =
        O::augment_args(clap::Command::new("").no_binary_name(true)).get_matches_from(arguments.split_whitespace());
    O::from_arg_matches(&matches).unwrap().event()
}

#[test]
fn only_changes_that_no_daemon_records_have_an_event() {
    assert_eq!(event::<quota::Set>("f --user 7 --hard-files 1"), Some(Category::Filesystem));
    assert_eq!(event::<quota::List>("f"), None);
    assert_eq!(event::<policy::Clear>("f"), Some(Category::Tier));
    assert_eq!(event::<transfer::Collect>("f"), Some(Category::Tier));
    assert_eq!(event::<transfer::Collect>("f --dry-run"), None);
    assert_eq!(event::<Check>("f --repair"), Some(Category::Filesystem));
    assert_eq!(event::<Check>("f"), None);
    assert_eq!(event::<Scrub>(""), Some(Category::Drive));
    assert_eq!(event::<Scrub>("--status"), None);
    assert_eq!(event::<job::Cancel>("7"), None);
    assert_eq!(event::<filesystem::settings::Create>("f"), None);
    assert_eq!(event::<snapshot::Create>("f s"), None);
    assert_eq!(event::<snapshot::upload::Upload>("f s --tier t"), Some(Category::Tier));
}
