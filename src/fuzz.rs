//! Fuzzing as ordinary tests: valid input is mutated at random and given to code that parses untrusted bytes. It must
//! neither panic nor allocate more than the length of the input justifies.
//!
//! Ten thousand inputs run with the other tests, ten million with `make fuzz`. They are generated from a seed, so a failure
//! is reproducible; it prints its input.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use tempfile::TempDir;

/// The number of inputs for each target. `REPL_FUZZ_INPUTS` overrides it.
const INPUTS: usize = 10_000;

/// Inputs are truncated to this length, since longer ones find no additional bugs.
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Boundary values of lengths and counts.
const NUMBERS: [u64; 12] =
    [0, 1, 0x7f, 0x80, 0xff, 0x7fff, 0xffff, 0x00ff_ffff, 0x0100_0000, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

/// A directory for files that are rewritten for each input: in memory if the system has `/dev/shm`.
pub(crate) fn tmpfs_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory")
}

/// A parser to fuzz.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    /// Valid inputs.
    pub(crate) corpus: Vec<Vec<u8>>,
    /// An input may allocate this much, plus `alloc_per_input_byte` times its length.
    pub(crate) alloc_base_bytes: u64,
    pub(crate) alloc_per_input_byte: u64,
    /// Divides the number of inputs, for slow targets.
    pub(crate) iterations_divisor: usize,
}

impl Target {
    /// A cheap target that needs little memory.
    pub(crate) fn new(name: &'static str, corpus: Vec<Vec<u8>>) -> Self {
        Self { name, corpus, alloc_base_bytes: 64 * 1024, alloc_per_input_byte: 64, iterations_divisor: 1 }
    }

    /// Calls `read` with one mutated input after the other.
    pub(crate) fn run(self, mut read: impl FnMut(&[u8])) {
        let variable = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
        let inputs = variable("REPL_FUZZ_INPUTS").unwrap_or(INPUTS).div_ceil(self.iterations_divisor);
        let seed = variable("REPL_FUZZ_SEED").unwrap_or(1) as u64;

        let started = Instant::now();
        let mut input = Vec::new();
        for number in 0..inputs {
            let mut random = fastrand::Rng::with_seed(seed ^ (number as u64) << 20);
            self.mutate(&mut random, &mut input);
            let mut outcome = Ok(());
            let allocations = allocation_counter::measure(|| {
                outcome = catch_unwind(AssertUnwindSafe(|| read(&input)));
            });

            let allocated = allocations.bytes_total;
            let allocated_max = self.alloc_base_bytes + self.alloc_per_input_byte * input.len() as u64;
            let shown = || format!("{}, seed {seed}, input {number}: {}", self.name, input.escape_ascii());
            assert!(outcome.is_ok(), "panicked: {}", shown());
            assert!(
                allocated <= allocated_max,
                "{allocated} bytes allocated for an input of {}: {}",
                input.len(),
                shown()
            );
        }

        let name = self.name;
        let seconds = started.elapsed().as_secs_f64();
        // `make fuzz` shows this line.
        println!("fuzzed {inputs} {name}, {seconds:.1} s");
    }

    /// Makes `input` a mutation of an entry of the corpus: one to four small changes.
    fn mutate(&self, random: &mut fastrand::Rng, input: &mut Vec<u8>) {
        input.clear();
        input.extend_from_slice(random.choice(&self.corpus).expect("the corpus is not empty"));

        for _ in 0..random.usize(1..=4) {
            let at = random.usize(0..=input.len());
            let end = (at + random.usize(0..=16)).min(input.len());
            match random.u8(0..10) {
                0 => input.truncate(at),
                1 => drop(input.drain(at..end)),
                2 => drop(input.splice(at..at, (0..random.usize(1..=16)).map(|_| random.u8(..)).collect::<Vec<_>>())),
                3 => input.extend_from_within(at..end),
                // Replace the tail with the tail of another corpus entry.
                4 => {
                    let other = random.choice(&self.corpus).expect("the corpus is not empty");
                    let from = random.usize(0..=other.len());
                    input.splice(at.., other.iter().copied().skip(from));
                }
                // Overwrite some bytes with a boundary value, in either byte order.
                5 => {
                    let number = *random.choice(&NUMBERS).expect("the array is not empty");
                    let width = *random.choice(&[1, 2, 4, 8]).expect("the array is not empty");
                    let bytes = if random.bool() {
                        number.to_le_bytes()
                    } else {
                        number.rotate_left(64 - 8 * width).to_be_bytes()
                    };
                    input.splice(at..(at + width as usize).min(input.len()), bytes.into_iter().take(width as usize));
                }
                6 => {
                    let piece: Vec<u8> = input.get(at..end).unwrap_or_default().repeat(random.usize(1..=64));
                    input.splice(at..at, piece);
                }
                _ => {
                    if let Some(byte) = input.get_mut(at) {
                        *byte ^= 1 << random.u8(0..8);
                    }
                }
            }
        }
        input.truncate(INPUT_BYTES_MAX);
    }
}

mod tests {
    use super::*;

    fn target() -> Target {
        Target::new("texts", vec![b"some text".to_vec()])
    }

    #[test]
    #[should_panic(expected = "panicked: texts, seed ")]
    fn a_panic_is_reported_with_its_input() {
        target().run(|input| assert!(input.starts_with(b"some")));
    }

    #[test]
    #[should_panic(expected = "bytes allocated for an input of")]
    fn an_excessive_allocation_is_reported() {
        target().run(|input| drop(Vec::<u8>::with_capacity(usize::from(input.first().copied().unwrap_or(0)) << 12)));
    }
}
