use tokio::net::{TcpListener, TcpStream};

use super::*;

fn key(byte: u8) -> ClusterKey {
    ClusterKey::from_bytes([byte; 32])
}

fn endpoint(role: Role, name: &str) -> Endpoint {
    Endpoint { role, name: name.to_owned() }
}

async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap());
    let (near, far) = tokio::join!(near, listener.accept());
    (near.unwrap(), far.unwrap().0)
}

#[tokio::test]
async fn both_sides_learn_the_peer_identity() {
    let (mut near, mut far) = pair().await;
    let (us, them) = (endpoint(Role::Client, "node7"), endpoint(Role::Host, &"ß".repeat(200)));
    let (key, same) = (key(1), key(1));
    let (connected, accepted) =
        tokio::join!(connect(&mut near, &key, &us, "peer", VERSION), accept(&mut far, &same, &them, false));
    let accepted = accepted.unwrap();
    assert_eq!((accepted.0, accepted.1), (us, VERSION));
    assert_eq!(connected.unwrap(), endpoint(Role::Host, &"ß".repeat(127)), "cut at 255 bytes, on a letter's boundary");
}

#[tokio::test]
async fn another_key_is_refused_on_both_sides_with_a_remedy() {
    let (mut near, mut far) = pair().await;
    let us = endpoint(Role::Client, "node7");
    let (key, other) = (key(1), key(2));
    let (connected, accepted) =
        tokio::join!(connect(&mut near, &key, &us, "peer:1", VERSION), accept(&mut far, &other, &us, false));
    assert!(matches!(accepted.unwrap_err(), Refusal::Proof));
    let error = connected.unwrap_err();
    assert_eq!(error, NetError::Auth { peer: "peer:1".into(), failure: AuthFailure::Refused });
    assert_eq!(error.to_string(), "peer:1 refused our cluster key: is the key file the cluster's?");
}

#[tokio::test]
async fn acceptor_without_the_key_is_detected() {
    let (mut near, mut far) = pair().await;
    let us = endpoint(Role::Client, "node7");
    let key = key(1);
    let impostor = async {
        far.write_all(&Hello::draw().unwrap().encode(VERSION)).await.unwrap();
        read_version(&mut far).await.unwrap();
        read_nonce(&mut far).await.unwrap();
        // Without the key, its best attempt is to echo the connector's proof.
        let (raw, proof) = read_proof(&mut far).await.unwrap();
        far.write_all(&[&[1], &raw[..], proof.as_bytes()].concat()).await.unwrap();
    };
    let (connected, ()) = tokio::join!(connect(&mut near, &key, &us, "peer", VERSION), impostor);
    assert!(matches!(connected, Err(NetError::Auth { failure: AuthFailure::Impostor, .. })));
}

#[tokio::test]
async fn versions_are_compared_before_anything_else() {
    let older = prefix(compat::OLDEST_VERSION - 1);
    let us = endpoint(Role::Host, "host1");

    let (mut near, mut far) = pair().await;
    near.write_all(&older).await.unwrap();
    assert!(matches!(accept(&mut far, &key(1), &us, false).await, Err(Refusal::Version { theirs }) if theirs == 20));
    assert_eq!(read_version(&mut near).await.unwrap(), Some(VERSION), "the older peer receives our version");

    let (mut near, mut far) = pair().await;
    far.write_all(&older).await.unwrap();
    let error = connect(&mut near, &key(1), &us, "peer", VERSION).await.unwrap_err();
    assert_eq!(error, NetError::Version { peer: "peer".into(), theirs: 20, ours: VERSION });
}

#[tokio::test]
async fn other_protocols_are_rejected() {
    let us = endpoint(Role::Host, "host1");
    let (mut near, mut far) = pair().await;
    near.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(matches!(accept(&mut far, &key(1), &us, false).await, Err(Refusal::Foreign)));

    let (mut near, mut far) = pair().await;
    far.write_all(b"SSH-2.0-OpenSSH_9.2p1\r\n").await.unwrap();
    assert!(matches!(connect(&mut near, &key(1), &us, "peer", VERSION).await, Err(NetError::Frame { .. })));
}

#[test]
fn golden_proof() {
    let proof = proof(&key(7), b'C', 19, &[&[1; 32], &[2; 32], &[2, 1, b'x']]);
    assert_eq!(&proof.to_hex()[..32], "7a62eca9b9f642236cb8d494a59bcfe9");
}

/// A recorded handshake cannot succeed, because its proof is for another nonce. An intact one gets as far as that proof.
#[test]
fn mutated_handshakes_do_no_harm() {
    let (runtime, us) = (tokio::runtime::Builder::new_current_thread().build().unwrap(), endpoint(Role::Host, "s1"));
    let (hello, name) = (Hello { nonce: [3; NONCE_BYTES] }.encode(VERSION), encode_endpoint(&us));
    forebay_golden::check_mutations(&[&[&hello[..], &name, &[4; PROOF_BYTES]].concat()], &|input| {
        let mut stream = tokio::io::join(input, tokio::io::sink());
        matches!(runtime.block_on(accept(&mut stream, &key(1), &us, false)).unwrap_err(), Refusal::Proof)
    });
    forebay_golden::check_mutations(&[&[&hello[..], &[1], &name, &[4; PROOF_BYTES]].concat()], &|input| {
        let mut stream = tokio::io::join(input, tokio::io::sink());
        let error = runtime.block_on(connect(&mut stream, &key(1), &us, "peer", VERSION)).unwrap_err();
        matches!(error, NetError::Auth { failure: AuthFailure::Impostor, .. })
    });
    forebay_golden::check_mutations(&[&name], &|mut input| {
        runtime.block_on(read_endpoint(&mut input)).is_ok_and(|raw| decode_endpoint(&raw).is_some())
    });
}
