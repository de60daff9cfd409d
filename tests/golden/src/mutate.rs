//! Feeds a parser with damaged copies of valid input.

use std::hash::{DefaultHasher, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Damaged inputs per call, unless that is fewer than [`PER_SAMPLE`] for each sample.
const INPUTS: usize = 3000;
const PER_SAMPLE: usize = 100;
/// How far the address space may grow. Unlike resident memory, it shows a buffer that is reserved and never filled.
const GROWTH_MAX_KIB: u64 = 512 << 10;
/// Extreme lengths and numbers, and the characters at which text parsers branch.
const TOKENS: [&[u8]; 16] = [
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\xff\xff\xff\xff\x07",
    b"\xfe\xff\xff\x7f",
    b"\0\0\0\0",
    b"18446744073709551615",
    b"9223372036854775807",
    b"4294967296",
    b"-1",
    b"1e999",
    b"null",
    b"[",
    b"\"",
    b"\\",
    b"\n",
    b"/../",
    "\u{20ac}".as_bytes(),
];

struct Dice(DefaultHasher);

impl Dice {
    fn below(&mut self, sides: usize) -> usize {
        self.0.write_u8(0);
        self.0.finish() as usize % sides
    }

    fn damage(&mut self, input: &[u8]) -> Vec<u8> {
        let (before, rest) = input.split_at(self.below(input.len() + 1));
        let (part, after) = rest.split_at(rest.len().min(1 << self.below(6)));
        let token = TOKENS[self.below(TOKENS.len())];
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        match self.below(8) {
            0 => before.to_vec(),
            1 => [before, after].concat(),
            2 => [before, &part.repeat(2 << self.below(12)), after].concat(),
            3 => [before, token, after].concat(),
            4 => [before, token, &rest[digits..]].concat(),
            5 => [before, token, &rest[token.len().min(rest.len())..]].concat(),
            _ => match rest.split_first() {
                Some((byte, rest)) => [before, &[byte ^ (1 << self.below(8))], rest].concat(),
                None => input.repeat(2),
            },
        }
    }
}

fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let field = status.lines().find_map(|line| line.strip_prefix("VmPeak:")?.split_whitespace().next());
    field.and_then(|kib| kib.parse().ok()).expect("the kernel reports the peak")
}

/// Runs a parser, which returns whether it accepts its input, on thousands of mutations of the samples. They follow from
/// `FOREBAY_SEED`. It measures the memory of the whole process, which nextest gives to one test.
///
/// # Panics
/// If the parser refuses a sample, accepts every mutation, panics, or reserves far more memory than its input has.
pub fn check_mutations(samples: &[&[u8]], accepts: &dyn Fn(&[u8]) -> bool) {
    let (mut dice, before_kib, mut has_refused) = (Dice(DefaultHasher::new()), peak_kib(), false);
    dice.0.write(std::env::var("FOREBAY_SEED").unwrap_or_else(|_| "1".into()).as_bytes());
    for sample in samples {
        assert!(accepts(sample), "the parser refuses the sample {}", sample.escape_ascii());
        for _ in 0..PER_SAMPLE.max(INPUTS / samples.len()) {
            let input = (0..=dice.below(3)).fold(sample.to_vec(), |input, _| dice.damage(&input));
            let outcome = catch_unwind(AssertUnwindSafe(|| accepts(&input)));
            has_refused |= !outcome.unwrap_or_else(|_| panic!("the parser panics on {}", input.escape_ascii()));
        }
        let grown_kib = peak_kib() - before_kib;
        assert!(
            grown_kib <= GROWTH_MAX_KIB,
            "the parser reserves {grown_kib} KiB for a mutation of {}",
            sample.escape_ascii()
        );
    }
    assert!(has_refused, "the parser accepts every mutation");
}

#[cfg(test)]
#[path = "mutate_tests.rs"]
mod tests;
