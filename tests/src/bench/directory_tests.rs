use super::*;

#[test]
fn changed_missing_and_extra_entries_are_reported() {
    let scratch = tempfile::tempdir().expect("a folder");
    let folder = scratch.path().join("directory");
    let told = |work: fn(&Path, u32) -> io::Result<()>| work(&folder, 10).err().map(|error| error.to_string());
    assert_eq!([told(make), told(list), told(stat_all)], [None, None, None]);
    fs::write(folder.join("3"), "abc").expect("written");
    assert_eq!([told(list), told(stat_all)], [None, Some("3 has 3 bytes and 1 links".to_owned())]);
    fs::remove_file(folder.join("3")).expect("removed");
    assert_eq!(told(list).as_deref(), Some("3 is not listed"));
    // A directory cannot hold one name twice, but `04` parses to the same number as `4`.
    fs::write(folder.join("04"), "").expect("written");
    assert_eq!(told(list).as_deref(), Some("4 is listed twice"));
    fs::rename(folder.join("04"), folder.join("10")).expect("renamed");
    assert_eq!(told(list).as_deref(), Some("unexpected file 10"));
}
