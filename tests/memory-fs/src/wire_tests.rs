use super::*;

#[tokio::test]
async fn concurrent_transfers_arrive_intact() {
    let wire = Wire::default();
    let sent: Vec<Bytes> = (0..3_u8).map(|n| vec![n; usize::from(n) << 18].into()).collect();
    for _ in 0..2 {
        let (a, b, c) =
            tokio::join!(wire.carry(sent[0].clone()), wire.carry(sent[1].clone()), wire.carry(sent[2].clone()),);
        assert!([a, b, c].map(Result::unwrap).iter().eq(&sent));
    }
    assert!(wire.0.lock().unwrap().len() <= 3, "connections are used again");
}
