use std::collections::BTreeSet;

use proptest::prelude::*;

use super::{ByteRange, RangeSet};

proptest! {
    #[test]
    fn range_set_agrees_with_a_set_of_bytes(steps in prop::collection::vec((0..80u64, 0..12u64, 0..3u8), 1..30)) {
        let (mut set, mut model) = (RangeSet::default(), BTreeSet::new());
        for (offset, len, action) in steps {
            let (range, bytes) = (ByteRange::new(offset, len), offset..offset + len);
            prop_assert!(len == 0 || set.covers(range) == bytes.clone().all(|byte| model.contains(&byte)));
            prop_assert!(set.within(range).flat_map(|it| it.offset..it.end()).eq(model.range(bytes.clone()).copied()));
            if action == 0 {
                set.remove(range);
                model.retain(|byte| !bytes.contains(byte));
            } else {
                set.insert(range);
                model.extend(bytes);
            }
            prop_assert!(set.ranges().flat_map(|it| it.offset..it.end()).eq(model.iter().copied()));
            prop_assert_eq!(set.is_empty(), model.is_empty());
        }
    }
}
