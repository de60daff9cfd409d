use super::*;
use crate::{ClusterKey, KeyFile};

fn saved(dir: &Path, name: &str) -> (PathBuf, ClusterKey) {
    let (path, credential) = (dir.join(name), ClusterKey::from_bytes([7; 32]).new_credential(name).unwrap());
    credential.save(&path).unwrap();
    (path, credential)
}

#[test]
fn a_file_works_as_people_save_it_and_damage_names_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let (path, credential) = saved(dir.path(), "nodes");
    let text = std::fs::read_to_string(&path).unwrap();
    let load = |text: String| {
        std::fs::write(&path, text).unwrap();
        ClusterKey::load(&path).map(|key| (key.public_key(), key.host_keys())).map_err(|error| error.to_string())
    };
    for variant in [
        format!("\u{feff}{}", text.replace('\n', "\r\n")),
        text.to_uppercase().trim_end().to_owned(),
        format!("# partition gpu\n\n{}", text.replace(' ', " \t").replace('\n', " # note\n")),
    ] {
        assert_eq!(load(variant), Ok((credential.public_key(), credential.host_keys())));
    }
    let error = load(text.replace("private ", "private 0")).unwrap_err();
    assert!(error.contains("damaged in line 2") && !error.contains(&to_hex(&credential.private_key())), "{error}");
    assert!(load(text[..text.find("host").unwrap()].into()).unwrap_err().contains("'host' lines"));
}

#[test]
fn a_running_program_keeps_its_identity_and_a_rotation_needs_the_cluster_key() {
    let dir = tempfile::tempdir().unwrap();
    let ((path, first), (other, _)) = (saved(dir.path(), "first"), saved(dir.path(), "second"));
    let (running, with_key) = (ClusterKey::load(&path).unwrap(), ClusterKey::from_bytes([7; 32]));
    std::fs::rename(other, &path).unwrap();
    for key in [&running, &with_key] {
        key.reload(&path);
        assert!(key.status().problem.unwrap().contains("remount"));
    }
    assert_eq!((running.public_key(), with_key.is_credential()), (first.public_key(), false));
    assert!(KeyFile::open(&path).err().unwrap().to_string().contains("is not the cluster key"));
}

#[test]
fn mutated_files_do_no_harm() {
    let text = format!("credential nodes # note\nprivate {}\n{}\n", to_hex(&[1; 32]), host_line(&[2; 32]));
    forebay_golden::check_mutations(&[text.as_bytes()], &|bytes| {
        str::from_utf8(bytes).is_ok_and(|text| matches!(parse(Path::new("key"), text), Ok(Some(_))))
    });
}
