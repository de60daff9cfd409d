use super::*;

const DATA_BYTES: usize = 4 << 20;
pub(crate) const WRITE: Request =
    Request { operation: Operation::Write, flags: MORE, inode: 7, handle: 9, offset: 1 << 40, len: 4096, buffer: 8192 };

/// Generates valid submissions with a few fields replaced by boundary values or noise (SplitMix64).
pub(crate) struct Fuzzer(pub u64);

impl Fuzzer {
    pub fn word(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub fn submission(&mut self) -> [u64; SUBMISSION_WORDS] {
        const EDGES: [u64; 7] = [0, 3, 1 << 20, DATA_BYTES as u64 - 4096, DATA_BYTES as u64, 1 << 32, 1 << 63];
        let mut words = Request { flags: 0, offset: 0, ..WRITE }.encode(self.word());
        for _ in 0..self.word() % 5 {
            let edge = EDGES[self.word() as usize % EDGES.len()].wrapping_add(self.word() % 3).wrapping_sub(1);
            let word = &mut words[self.word() as usize % SUBMISSION_WORDS];
            *word = match self.word() % 5 {
                0 => self.word(),
                1 => *word ^ 1 << (self.word() % 64),
                2 => edge,
                3 => *word & 0xffff_ffff | edge << 32,
                _ => *word & !0xffff_ffff | edge & 0xffff_ffff,
            };
        }
        words
    }
}

fn fuzz_decoder(seed: u64, rounds: u32) {
    let (mut fuzzer, mut seen) = (Fuzzer(seed), [0u32; 8]);
    for _ in 0..rounds {
        let words = fuzzer.submission();
        match Request::decode(words, DATA_BYTES) {
            Ok(request) => {
                let Request { operation, offset, len, buffer, .. } = request;
                assert!(len > 0 && buffer as usize + len as usize <= DATA_BYTES, "seed {seed}: {request:?}");
                assert!(u128::from(offset) + u128::from(len) < 1 << 63, "seed {seed}: {request:?}");
                assert!(operation != Operation::FetchFrozen || (offset == 0 && len <= MAX_FETCH_BYTES));
                assert_eq!(request.encode(words[0]), words, "seed {seed}: the decoder ignores some bits");
                seen[operation as usize - 1] += 1;
            }
            Err(malformed) => seen[4 + malformed as usize] += 1,
        }
    }
    assert!(!seen.contains(&0), "seed {seed} missed an operation or an error: {seen:?}");
}

#[test]
fn fuzzed_submissions_are_rejected_or_in_bounds() {
    for seed in 1..=4 {
        fuzz_decoder(seed, 100_000);
    }
}

#[test]
fn long_fuzzing_with_a_fresh_seed() {
    fuzz_decoder(std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64, 20_000_000);
}

#[test]
fn limits_are_exact() {
    let decode = |request: Request| Request::decode(request.encode(0), DATA_BYTES).map(drop);
    let last = DATA_BYTES as u32 - WRITE.len;
    assert_eq!(decode(Request { buffer: last, ..WRITE }), Ok(()));
    assert_eq!(decode(Request { buffer: last + 1, ..WRITE }), Err(Malformed::Buffer));
    assert_eq!(decode(Request { buffer: u32::MAX, len: 2, ..WRITE }), Err(Malformed::Buffer));
    assert_eq!(decode(Request { offset: i64::MAX as u64 - 4096, ..WRITE }), Ok(()));
    assert_eq!(decode(Request { offset: i64::MAX as u64 - 4095, ..WRITE }), Err(Malformed::Range));
    assert_eq!(decode(Request { operation: Operation::Read, ..WRITE }), Err(Malformed::Flags));
}

#[test]
fn the_encoding_is_stable() {
    assert_eq!(WRITE.encode(5), [5, 0x2_0000_0002, 7, 9, 1 << 40, 0x2000_0000_1000]);
    for (outcome, word) in [(Outcome::Done(3), 3), (Outcome::Refused, 1 << 63), (Outcome::Failed(5), u64::MAX - 4)] {
        assert_eq!(outcome.encode(8), [8, word]);
        assert_eq!(Outcome::decode([8, word]), (8, outcome));
    }
}
