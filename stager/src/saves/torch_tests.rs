use super::*;

fn is_cut(file: &[u8]) -> bool {
    match end_of(file) {
        End::Lacks { storage, head_bytes } => needs(&file[..file.len().min(head_bytes as usize)], storage),
        end => end == End::Cut,
    }
}

/// PyTorch 2.14 has written these from `{"0": zeros(2), "2": ones(300)}`. An exception has ended the last two.
#[test]
fn an_archive_that_an_exception_has_ended_is_cut() {
    let whole = include_bytes!("whole.pt");
    assert!(!is_cut(whole));
    assert!((0..whole.len()).all(|length| is_cut(&whole[..length])));
    assert!(is_cut(include_bytes!("no-pickle.pt")));
    assert!(is_cut(include_bytes!("one-storage.pt")));
}
