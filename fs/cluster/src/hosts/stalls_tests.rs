use super::*;

#[test]
fn only_a_replica_that_stays_behind_without_progress_is_stalled() {
    let (mut stalls, voters) = (Stalls::default(), [1, 2, 3].map(HostId));
    let mut works = |second: u64, applied: [u64; 3]| {
        [0, 1, 2].map(|at| {
            let (applied, learners) = (applied[at], Vec::new());
            let replica = [ReplicaStatus {
                shard: ShardId(0),
                leads: at == 0,
                term: 1,
                applied,
                last: applied,
                voters: voters.into(),
                learners,
            }];
            stalls.note(second * 1000, voters[at], &replica);
            stalls.working(voters[at], &replica) == replica
        })
    };
    for second in 0..20 {
        assert_eq!(works(second, [100, second, 5]), [true, true, second < 10]);
    }
    assert_eq!(works(20, [100, 100, 6]), [true; 3]);
}
