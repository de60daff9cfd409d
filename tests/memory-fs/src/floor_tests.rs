use super::*;

#[tokio::test]
async fn files_that_share_stripes_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let floor = Floor::start(dir.path()).unwrap();
    let file = |(ino, bytes): (u64, usize)| (ino, Bytes::from_iter((0..bytes).map(|at| (at % 251) as u8 ^ ino as u8)));
    let files = [(1, STRIPE_BYTES), (2, 100 << 10), (3, STRIPE_BYTES)].map(file);
    for (ino, data) in &files {
        floor.write(*ino, 0, data).await.unwrap();
    }
    assert_eq!(floor.write(1, 0, &files[0].1).await, Err(Errno::EOPNOTSUPP));
    floor.sync().await.unwrap();
    for (ino, data) in &files {
        assert!(floor.read(*ino, 0, data.len() as u64).await.unwrap().concat() == *data);
    }
    floor.read_at_random(3, STRIPE_BYTES as u64, 100).await.unwrap();
}
