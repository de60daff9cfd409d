use forebay_types::InodeId;

use super::*;

const TOKEN: Uuid = Uuid([1; 16]);
const FENCED: (FsId, TierId) = (FsId(1), TierId(1));

fn evict(fs: u32, tier: u32) -> TaskSpec {
    TaskSpec::Evict { fs: FsId(fs), root: InodeId(1024), range: None, tier: TierId(tier) }
}

#[test]
fn fence_blocks_its_filesystems_evictions_but_not_recalls() {
    let mut fences = Fences::default();
    fences.set(0, TOKEN, FENCED, 100);
    assert!(fences.admit(1, &evict(1, 2)).unwrap_err().is_transient());
    assert_eq!(fences.admit(1, &evict(2, 3)), Ok(()));
    assert_eq!(fences.admit(1, &TaskSpec::Recall { fs: FsId(1), root: InodeId(1024), range: None }), Ok(()));
    assert!(fences.admit_probe(1, TierId(1)).is_err() && fences.admit_probe(1, TierId(2)).is_ok());
}

#[test]
fn fence_expires_or_is_lifted_and_reports_a_gap() {
    let mut fences = Fences::default();
    assert!(!fences.set(0, TOKEN, FENCED, 100));
    assert!(fences.set(99, TOKEN, FENCED, 100));
    assert!(fences.admit(198, &evict(1, 1)).is_err() && fences.admit(199, &evict(1, 1)).is_ok());
    assert!(!fences.set(199, TOKEN, FENCED, 100), "a task could have started in between");
    fences.set(200, Uuid([2; 16]), FENCED, 0);
    assert!(fences.admit(200, &evict(1, 1)).is_err(), "another token lifts only its own fence");
    fences.set(200, TOKEN, FENCED, 0);
    assert!(fences.admit(200, &evict(1, 1)).is_ok());
}
