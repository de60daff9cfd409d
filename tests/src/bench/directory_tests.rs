use super::*;

#[test]
fn what_is_not_as_it_was_made_is_told() {
    let scratch = tempfile::tempdir().expect("a folder");
    let folder = scratch.path().join("directory");
    let told = |work: fn(&Path, u32) -> io::Result<()>| work(&folder, 10).err().map(|error| error.to_string());
    assert_eq!([told(make), told(list), told(look_through)], [None, None, None]);
    fs::write(folder.join("3"), "abc").expect("written");
    assert_eq!([told(list), told(look_through)], [None, Some("3 has 3 bytes and 1 names".to_owned())]);
    fs::remove_file(folder.join("3")).expect("removed");
    assert_eq!(told(list).as_deref(), Some("3 is not listed"));
    // No directory has a name twice, but this is the same number.
    fs::write(folder.join("04"), "").expect("written");
    assert_eq!(told(list).as_deref(), Some("4 is listed twice"));
    fs::rename(folder.join("04"), folder.join("10")).expect("renamed");
    assert_eq!(told(list).as_deref(), Some("nobody made 10"));
}
