use super::*;

fn checked(notification: Notification) -> (i32, Vec<u8>) {
    let encoded = notification.encode();
    let all = [&encoded.head[..], &encoded.data.concat()].concat();
    assert_eq!(all[..4], (all.len() as u32).to_ne_bytes());
    // A request id of 0 marks a notification.
    assert_eq!(all[8..16], [0; 8]);
    (i32::from_ne_bytes(all[4..8].try_into().unwrap()), all[16..].to_vec())
}

#[test]
fn notifications_have_kernel_codes_and_sizes() {
    let (node, name) = (NodeId(7), Bytes::from_static(b"name"));
    let (code, body) = checked(Notification::InvalInode { node, offset: -1, length: 0 });
    assert_eq!((code, body.len(), &body[8..16]), (2, 24, &(-1i64).to_ne_bytes()[..]));
    let (code, body) = checked(Notification::InvalEntry { parent: node, name: name.clone(), expire: false });
    assert_eq!((code, body.len(), &body[16..]), (3, 21, &b"name\0"[..]));
    assert_eq!(body[8..16], [4u32.to_ne_bytes(), 0u32.to_ne_bytes()].concat());
    let (code, body) = checked(Notification::InvalEntry { parent: node, name: name.clone(), expire: true });
    assert_eq!((code, &body[8..16]), (3, &[4u32.to_ne_bytes(), 1u32.to_ne_bytes()].concat()[..]));
    let (code, body) = checked(Notification::Delete { parent: node, child: NodeId(8), name });
    assert_eq!((code, body.len(), &body[24..]), (6, 29, &b"name\0"[..]));
    let (code, body) = checked(Notification::Store { node, offset: 4096, data: Bytes::from_static(b"data") });
    assert_eq!((code, body.len(), &body[24..]), (4, 28, &b"data"[..]));
    assert_eq!(body[16..20], 4u32.to_ne_bytes());
    let (code, body) = checked(Notification::Prune { node });
    assert_eq!((code, body.len(), &body[..4], &body[16..]), (9, 24, &1u32.to_ne_bytes()[..], &7u64.to_ne_bytes()[..]));
}
