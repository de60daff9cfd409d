use forebay_types::{FileKind, InodeId};

use super::*;

/// Lists names with no state but the offset. A read returns three entries, and a reply has room for two.
fn list(names: &[Vec<u8>], defers: bool) -> Vec<Vec<u8>> {
    let entry = |(cookie, name): (u64, &Vec<u8>)| DirEntry {
        name: name.clone().into(),
        ino: InodeId::ROOT,
        kind: FileKind::Regular,
        cookie,
        attr: None,
    };
    let entries = Vec::from_iter((1..).zip(names).map(entry));
    let (mut listed, mut offset) = (Vec::new(), 0);
    loop {
        let (mut order, mut reply) = (ListingOrder::at(offset, defers), Vec::new());
        loop {
            let read = entries.iter().skip(order.after() as usize).take(3);
            reply.extend(read.filter_map(|entry| Some((order.offset_of(entry)?, entry.name.to_vec()))).take(2));
            if !order.needs_more() {
                break;
            }
        }
        let Some((last, _)) = reply.last() else { return listed };
        offset = *last;
        listed.extend(reply.into_iter().map(|(_, name)| name));
    }
}

#[test]
fn every_name_is_listed_once_and_those_that_are_not_utf8_come_last() {
    for choice in 0..1 << 9 {
        let names = Vec::from_iter((0..9_u8).map(|n| if choice >> n & 1 == 1 { vec![0xe9, n] } else { vec![n] }));
        let mut sorted = names.clone();
        sorted.sort();
        assert_eq!((list(&names, false), list(&names, true)), (names, sorted));
    }
}
