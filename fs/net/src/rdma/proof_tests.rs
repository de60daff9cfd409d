use super::*;

#[test]
fn a_proof_holds_only_for_its_key_side_and_bytes() {
    let (key, nonces) = (ClusterKey::from_bytes([1; 32]), Nonces { host: [2; 12], caller: [3; 12] });
    let data = nonces.prove(&key, Side::Caller);
    assert_eq!(Nonces::verify(&data, &key, Side::Caller), Some(nonces));
    assert_eq!(Nonces::verify(&data, &key, Side::Host), None);
    assert_eq!(Nonces::verify(&data, &ClusterKey::from_bytes([9; 32]), Side::Caller), None);
    for bit in 0..data.len() * 8 {
        let mut changed = data;
        changed[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Nonces::verify(&changed, &key, Side::Caller), None, "bit {bit}");
    }
}
