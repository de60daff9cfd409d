use super::*;

#[test]
fn latencies_are_summed_over_threads_by_operation_and_bucket() {
    let accounting = Accounting::start().unwrap();
    for (thread, work, time_us) in
        [(0, Work::Read(1), 50), (1, Work::Read(1), 51), (2, Work::Metadata(None), 11_000_000)]
    {
        accounting.count((thread, 0), DataPath::Fuse, work, Duration::from_micros(time_us));
    }
    let [read, write, metadata] = accounting.latencies();
    assert_eq!((&read.buckets[..3], read.sum_us), (&[1, 1, 0][..], 101));
    assert_eq!(write, Latencies::default());
    assert_eq!((metadata.buckets.last(), metadata.count()), (Some(&1), 1));
}
