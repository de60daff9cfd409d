use super::*;

const LEN: usize = 3 * CELL_BYTES as usize;

/// The runs of the bytes that are set, by a plain scan.
fn runs_of(base: u64, bytes: &[bool]) -> Vec<ByteRange> {
    let (mut runs, mut at) = (Vec::new(), base);
    for run in bytes.chunk_by(|one, next| one == next) {
        runs.extend(run[0].then(|| ByteRange::new(at, run.len() as u64)));
        at += run.len() as u64;
    }
    runs
}

#[test]
fn agrees_with_a_flag_for_each_byte() {
    let mut seed = 1_u64;
    let mut random = |below: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % below
    };
    for base in [0, 4099, i64::MAX as u64 - LEN as u64] {
        let (mut padding, mut model) = (Padding::default(), [false; LEN]);
        for _ in 0..300 {
            let (from, one_in) = (random(LEN), [1, 2, 50, 9000][random(4)]);
            let to = from + random(LEN - from + 1);
            let range = ByteRange::between(base + from as u64, base + to as u64);
            let after = Vec::from_iter((from..to).map(|_| u8::from(random(one_in) == 0)));
            let (other, adds) = (Padding::unchanged(range.offset, &vec![0; to - from], &after), random(2) == 0);
            if adds {
                padding.add_from(&other, range);
            } else {
                padding.keep_common(&other, range);
            }
            for (is_set, byte) in model[from..to].iter_mut().zip(after) {
                *is_set = if adds { *is_set || byte == 0 } else { *is_set && byte == 0 };
            }
            let (all, inside) = (ByteRange::new(0, u64::MAX), runs_of(range.offset, &model[from..to]));
            assert_eq!(Vec::from_iter(padding.within(all)), runs_of(base, &model));
            assert_eq!(Vec::from_iter(padding.within(range)), inside);
            assert_eq!(Vec::from_iter(padding.part([range]).within(all)), inside);
            assert!(padding.0.values().all(|cell| **cell != EMPTY));
        }
    }
}
