use super::*;

#[tokio::test]
async fn an_endpoint_keeps_its_purpose_and_its_name_is_cut_between_letters() {
    let endpoint = |letters| Endpoint { role: Role::Client, name: "ß".repeat(letters) };
    for purpose in [Purpose::General, Purpose::Chunks] {
        let raw = read_endpoint(&mut &encode_endpoint(&endpoint(200), purpose)[..]).await.unwrap();
        assert_eq!(decode_endpoint(&raw), Some((endpoint(127), purpose)));
    }
    assert_eq!(encode_endpoint(&endpoint(1), Purpose::Chunks), b"\x82\x02\xc3\x9f");
    assert_eq!((decode_endpoint(b"\x03\x00"), decode_endpoint(b"\x01\x01\xff")), (None, None));
}

#[tokio::test]
async fn a_probe_tells_another_protocol_and_another_version_from_a_host_that_has_tls() {
    let probed = async |answer: &[u8]| probe(&mut tokio::io::join(answer, tokio::io::sink()), "peer").await;
    assert_eq!(probed(b"HTTP/1.1 400 Bad Request").await, Some(foreign("peer")));
    assert_eq!(probed(&prefix(18)).await, Some(NetError::Version { peer: "peer".into(), theirs: 18, ours: VERSION }));
    for answer in [&prefix(TLS_REQUIRED)[..], &prefix(compat::OLDEST_VERSION), b""] {
        assert_eq!(probed(answer).await, None);
    }
}
