use super::*;

#[test]
fn each_writer_writes_every_second_record() {
    let dir = tempfile::tempdir().unwrap();
    let data = Numbers(1).bytes(5 * RECORD_BYTES);
    // Two separate files show what each writer contributes.
    let paths = [dir.path().join("even"), dir.path().join("odd")];
    fs::write(&paths[1], "").unwrap();
    write_interleaved(&paths, &data).unwrap();
    for (writer, path) in paths.iter().enumerate() {
        let found = fs::read(path).unwrap();
        assert_eq!(found.len(), (5 - writer) * RECORD_BYTES);
        for (number, (found, record)) in found.chunks(RECORD_BYTES).zip(data.chunks(RECORD_BYTES)).enumerate() {
            assert_eq!(found == record, number % 2 == writer, "record {number} of writer {writer}");
        }
        assert!(check(path, &data).is_err());
    }
    let shared = dir.path().join("shared");
    write_interleaved(&[shared.clone(), shared.clone()], &data).unwrap();
    check(&shared, &data).unwrap();
}
