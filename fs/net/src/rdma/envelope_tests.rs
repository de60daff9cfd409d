use super::*;
use crate::key::ClusterKey;
use crate::rdma::proof::Nonces;
use crate::seal::Side;

fn end(us: Side, link: u8) -> Envelope {
    Nonces { host: [link; 12], caller: [0; 12] }.envelope(&ClusterKey::from_bytes([1; 32]), us, true)
}

#[test]
fn a_message_opens_once_in_its_place_on_its_link() {
    let mut caller = end(Side::Caller, 1);
    assert!(caller.pack(&vec![0_u8; MESSAGE_BYTES - TAG_BYTES], None).is_none());
    let [first, second] = [1_u8, 2].map(|number| Bytes::from(caller.pack(&number, None).unwrap()));
    let read = |mut end: Envelope, raw: &[&Bytes]| -> Vec<u8> {
        raw.iter().map_while(|raw| Some(end.unpack((*raw).clone()).ok()?.0)).collect::<Vec<u8>>()
    };
    assert_eq!(read(end(Side::Host, 1), &[&first, &second, &second]), [1, 2]);
    for (end, raw) in [
        (end(Side::Host, 1), second),
        (end(Side::Host, 1), first.slice(1..)),
        (end(Side::Host, 1), Bytes::new()),
        (end(Side::Host, 2), first.clone()),
        (end(Side::Caller, 1), first),
    ] {
        assert!(read(end, &[&raw]).is_empty());
    }
}

#[test]
fn a_payload_opens_only_whole_and_with_its_own_seal() {
    let (end, copied) = (end(Side::Host, 1), || BufferPool::global().stats().copied_bytes as usize);
    let payload = Payload::Many(vec![vec![1; RECORD_BYTES + 5].into(), vec![2; 5000].into()]);
    let (plain, before) = (payload.contiguous(), copied());
    let [(sealed, its), (repeated, other)] = [(); 2].map(|()| seal(&payload).unwrap());
    assert!(sealed[..16] != repeated[..16], "a repeated payload has a new key");
    for is_exposed in [false, true] {
        assert!(end.open(sealed.clone(), Some(its.clone()), is_exposed).unwrap() == plain);
        assert_eq!(copied() - before, usize::from(is_exposed) * plain.len());
    }
    let mut altered = sealed.to_vec();
    altered[RECORD_BYTES + 9] ^= 1;
    for (raw, seal) in [
        (altered.into(), Some(its.clone())),
        (sealed.slice(..RECORD_BYTES), Some(its.clone())),
        ([&sealed[..], &[0]].concat().into(), Some(its)),
        (sealed, Some(other)),
        (plain, None),
    ] {
        assert!([false, true].into_iter().all(|is_exposed| end.open(raw.clone(), seal.clone(), is_exposed).is_err()));
    }
    assert_eq!(seal(&Payload::Many(vec![vec![0; 100].into(); 999])).unwrap().1.records.len(), 1);
}
