use proptest::prelude::*;

use super::*;

fn runs(packed: &[Packed]) -> Vec<&Run> {
    packed
        .iter()
        .flat_map(|part| match part {
            Packed::Inline(runs) | Packed::Stripe(runs) => runs,
        })
        .collect()
}

proptest! {
    #[test]
    fn every_byte_is_packed_once(
        writes in proptest::collection::vec((0u64..100_000, 1usize..9_000, any::<u8>()), 1..20),
        stripe in 1usize..40_000
    ) {
        let mut buffer = WriteBuffer::default();
        for (at, len, fill) in writes {
            buffer.write(at, vec![fill; len].into());
        }
        let packed = pack(&buffer, stripe);
        let mut copy = WriteBuffer::default();
        for run in runs(&packed) {
            copy.write(run.file_offset, run.pieces.concat().into());
        }
        prop_assert_eq!(copy.bytes(), buffer.bytes());
        prop_assert_eq!(runs(&packed).iter().map(|run| run.len()).sum::<u64>(), buffer.bytes());
        let mut whole = vec![0; buffer.end() as usize];
        let mut again = whole.clone();
        buffer.read(0, &mut whole);
        copy.read(0, &mut again);
        prop_assert!(whole == again);
        let inline = buffer.bytes() <= limits::INLINE_MAX as u64;
        for part in &packed {
            match part {
                Packed::Inline(_) => prop_assert!(inline && packed.len() == 1),
                Packed::Stripe(runs) => {
                    prop_assert!(!inline);
                    prop_assert!(runs.iter().map(Run::len).sum::<u64>() <= stripe as u64);
                }
            }
        }
    }
}

#[test]
fn adjacent_writes_form_one_run() {
    let mut buffer = WriteBuffer::default();
    buffer.write(10, Bytes::from_static(b"ab"));
    buffer.write(12, Bytes::from_static(b"cd"));
    let Packed::Inline(runs) = &pack(&buffer, 4096)[0] else { panic!() };
    assert_eq!((runs.len(), runs[0].file_offset, runs[0].len()), (1, 10, 4));
}

#[test]
fn scattered_records_fit_commits_and_only_the_smallest_stay_inline() {
    let count = 10 * limits::EXTENTS_PER_MESSAGE;
    for (len, is_inline) in [(1, true), (16, true), (17, false), (64, false), (1500, false)] {
        let mut buffer = WriteBuffer::default();
        (0..count as u64).for_each(|n| buffer.write(n * 8192, vec![n as u8; len].into()));
        let packed = pack(&buffer, 1 << 20);
        for part in &packed {
            assert!(runs(std::slice::from_ref(part)).len() <= limits::EXTENTS_PER_COMMIT, "{len}");
        }
        assert_eq!(matches!(packed[0], Packed::Inline(_)), is_inline, "{len}");
        let mut copy = WriteBuffer::default();
        runs(&packed).iter().for_each(|run| copy.write(run.file_offset, run.pieces.concat().into()));
        assert!(copy.bytes() == buffer.bytes() && copy.holds(&buffer), "{len}");
    }
}
