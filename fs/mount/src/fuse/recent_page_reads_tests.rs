use super::*;

#[test]
fn only_overlapping_reads_by_other_threads_race_a_write() {
    let (file, other) = (InodeId(2), InodeId(3));
    for (ino, bytes, thread, overtook) in
        [(file, 8..16, 2, true), (file, 8..16, 1, false), (file, 4096..5000, 2, false), (other, 8..16, 2, false)]
    {
        let mut recent_page_reads = RecentPageReads::default();
        recent_page_reads.read(file, 0..4096, 1);
        assert_eq!(recent_page_reads.overtook(ino, &bytes, thread), overtook);
        assert_eq!(
            recent_page_reads.overtook(file, &(8..16), 2),
            ino != file,
            "it counts for the next write of its file alone"
        );
    }
}
