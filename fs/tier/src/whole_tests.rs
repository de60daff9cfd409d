use super::*;

fn judge(file: &[u8]) -> Shown {
    let head = &file[..file.len().min(head_bytes(file) as usize)];
    Sample { head, tail: file, size_bytes: file.len() as u64 }.judge()
}

/// PyTorch 2.14 has written these from `{"0": zeros(2), "2": ones(300)}`. An exception has ended the last two.
#[test]
fn an_archive_that_an_exception_has_ended_is_cut() {
    let whole = include_bytes!("whole/whole.pt");
    assert_eq!(judge(whole), Shown::End);
    assert!((4..whole.len()).all(|length| judge(&whole[..length]) == Shown::Cut));
    assert_eq!(judge(include_bytes!("whole/no-pickle.pt")), Shown::Cut);
    assert_eq!(judge(include_bytes!("whole/one-storage.pt")), Shown::Cut);
}

#[test]
fn the_end_of_another_archive_shows_nothing_even_with_a_comment() {
    let archive = [&b"PK\x03\x04PK\x05\x06"[..], &[0; 16], b"\x02\0hi"].concat();
    assert_eq!(judge(&archive), Shown::Nothing);
}

#[test]
fn no_part_of_a_file_passes_for_the_whole() {
    let tensors = br#"{"__metadata__":{"a":"b"},"w":{"dtype":"F32","shape":[6],"data_offsets":[0,24]}}"#;
    let array = b"{'descr': '<f4', 'fortran_order': False, 'shape': (2, 3), }\n";
    let objects = b"{'descr': '|O', 'fortran_order': False, 'shape': (), }\n";
    let hdf5 = |start: &[u8], addresses: &[u64]| {
        let addresses: Vec<u8> = addresses.iter().flat_map(|it| it.to_le_bytes()).collect();
        [&b"\x89HDF\r\n\x1a\n"[..], start, &addresses, &[0; 8]].concat()
    };
    let files = [
        (hdf5(b"\0\0\0\0\0\x08\x08\0\x04\0\x10\0\0\0\0\0", &[0, u64::MAX, 64, u64::MAX]), Shown::Unended),
        (hdf5(b"\x03\x08\x08\0", &[0, u64::MAX, 52, 48]), Shown::Unended),
        ([&b"\x93NUMPY\x01\x00"[..], &[objects.len() as u8, 0], objects, b"\x80\x04}\x94b."].concat(), Shown::Unended),
        ([&(tensors.len() as u64).to_le_bytes()[..], tensors, &[0; 24]].concat(), Shown::Cut),
        ([&b"\x93NUMPY\x01\x00"[..], &[array.len() as u8, 0], array, &[0; 24]].concat(), Shown::Cut),
        (b"\x80\x04}\x94\x8c\x01.\x94K.s.".to_vec(), Shown::Unended),
        (br#"{"step": {"a": [1]}}"#.to_vec(), Shown::Nothing),
    ];
    for (file, without_a_byte) in files {
        assert_eq!((judge(&file), judge(&file[..file.len() - 1])), (Shown::Likely, without_a_byte));
        assert!((0..file.len()).all(|length| !matches!(judge(&file[..length]), Shown::Likely | Shown::End)));
        assert!(matches!(judge(&[&file[..], b"more"].concat()), Shown::Nothing | Shown::Unended));
    }
}
