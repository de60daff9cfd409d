use super::*;

#[tokio::test]
async fn hung_drive_reports_its_previous_stats() {
    let (latest, drive) = (LastStats::default(), DriveId(3));
    let said = DriveStats { chunks: 7, ..DriveStats::empty(drive, 1000) };
    // The first report is awaited without a timeout, however busy the host is.
    let late = async {
        tokio::time::sleep(2 * STATS_TIMEOUT).await;
        said.clone()
    };
    assert_eq!(latest.or(late).await, said);
    assert_eq!(latest.or(std::future::pending()).await, said);
    let newer = DriveStats { chunks: 8, ..said };
    assert_eq!(latest.or(async { newer.clone() }).await, newer);
    let takes_chunks = async {
        latest.lock().as_mut().unwrap().free_bytes = 1;
        std::future::pending().await
    };
    assert_eq!(latest.or(takes_chunks).await.free_bytes, 1);
}
