//! Runs every parser of `fuzz/targets` on its seeds and on mutations of them.
//!
//! `PARSER_ROUNDS` sets the number of mutations per parser. A failure prints the input, which then
//! belongs among the seeds.

mod memory;
mod mutate;
#[path = "../../fuzz/targets/mod.rs"]
mod targets;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use cluster::mesh::frame::MAX_FRAME;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use targets::FuzzTarget;

/// Prefix of the seeds that a parser must reject. It must accept all others.
const REJECTED: &str = "rejected-";
/// Maximum memory that a parser may use, in bytes: the largest message between nodes, encoded and
/// decoded.
const MAX_MEMORY: usize = 2 * MAX_FRAME;

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz")
}

/// The seeds of a target, sorted by file name.
fn seeds(target: &FuzzTarget) -> Vec<(String, Vec<u8>)> {
    let folder = fuzz().join("seeds").join(target.name);
    let mut seeds = Vec::new();
    for file in
        std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
    {
        let path = file.expect("a directory entry").path();
        let name = path
            .file_name()
            .expect("a file name")
            .to_string_lossy()
            .into_owned();
        seeds.push((name, std::fs::read(path).expect("a readable seed")));
    }
    seeds.sort();
    seeds
}

/// Returns whether the parser accepted the input. Panics, and shows the input, if the parser
/// panicked or used too much memory.
fn run(target: &FuzzTarget, input: &[u8]) -> bool {
    let (result, peak) = memory::peak(|| catch_unwind(AssertUnwindSafe(|| (target.run)(input))));
    let accepted = result
        .unwrap_or_else(|_| panic!("{} panicked on \"{}\"", target.name, input.escape_ascii()));
    assert!(
        peak <= MAX_MEMORY,
        "{} used {peak} bytes for \"{}\"",
        target.name,
        input.escape_ascii()
    );
    accepted
}

#[test]
fn seeds_are_accepted_or_rejected_as_their_names_say() {
    for target in targets::all() {
        let seeds = seeds(target);
        assert!(
            seeds.iter().any(|(name, _)| !name.starts_with(REJECTED)),
            "{}: no seed to accept",
            target.name
        );
        for (name, input) in seeds {
            assert_eq!(
                run(target, &input),
                !name.starts_with(REJECTED),
                "{}/{name}",
                target.name
            );
        }
    }
}

#[test]
fn mutated_input_neither_panics_nor_exhausts_memory() {
    run_mutations(10_000);
}

mod long {
    #[test]
    #[ignore = "takes minutes"]
    fn many_more_mutations_neither_panic_nor_exhaust_memory() {
        super::run_mutations(200_000);
    }
}

fn run_mutations(default_rounds: usize) {
    let rounds = std::env::var("PARSER_ROUNDS").map_or(default_rounds, |rounds| {
        rounds.parse().expect("PARSER_ROUNDS is a number")
    });
    std::thread::scope(|scope| {
        for target in targets::all() {
            scope.spawn(move || {
                let seeds: Vec<Vec<u8>> =
                    seeds(target).into_iter().map(|(_, input)| input).collect();
                let mut rng = SmallRng::seed_from_u64(7);
                let accepted = (0..rounds)
                    .filter(|_| run(target, &mutate::any(&seeds, &mut rng)))
                    .count();
                assert!(accepted < rounds, "{} accepts everything", target.name);
            });
        }
    });
}

#[test]
fn the_fuzzer_has_a_binary_and_seeds_for_each_target() {
    let targets: BTreeSet<String> = targets::all()
        .map(|target| target.name.to_owned())
        .collect();
    let manifest =
        std::fs::read_to_string(fuzz().join("Cargo.toml")).expect("the fuzzer's manifest");
    let binaries = manifest
        .split("[[bin]]")
        .skip(1)
        .filter_map(|bin| bin.split('"').nth(1))
        .map(str::to_owned);
    assert_eq!(binaries.collect::<BTreeSet<_>>(), targets);
    let seeds = std::fs::read_dir(fuzz().join("seeds"))
        .expect("the seeds")
        .flatten();
    assert_eq!(
        seeds
            .map(|folder| folder.file_name().to_string_lossy().into_owned())
            .collect::<BTreeSet<_>>(),
        targets
    );
}
