use super::*;

fn verdict(voters: usize, digests: &[Option<u8>]) -> Verdict {
    let digests: Vec<_> = (1..).map(HostId).zip(digests.iter().map(|digest| digest.map(|byte| [byte; 32]))).collect();
    judge(voters, &digests)
}

#[test]
fn only_a_majority_of_all_voters_outvotes_a_replica() {
    let outvoted = |source, wrong: &[u32]| Verdict::Outvoted {
        source: HostId(source),
        wrong: wrong.iter().copied().map(HostId).collect(),
    };
    assert_eq!(verdict(3, &[Some(1), Some(1), Some(1)]), Verdict::Equal);
    assert_eq!(verdict(5, &[Some(1), Some(1)]), Verdict::Equal);
    assert_eq!(verdict(3, &[Some(2), Some(1), Some(1)]), outvoted(2, &[1]));
    assert_eq!(verdict(5, &[Some(1), None, Some(1), Some(3), Some(1)]), outvoted(1, &[2, 4]));
    assert_eq!(verdict(5, &[Some(1), Some(1), Some(2)]), Verdict::Undecided);
    assert_eq!(verdict(3, &[None, None, Some(1)]), Verdict::Undecided);
}
