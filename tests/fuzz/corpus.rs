//! Runs every fuzz target on its corpus, and on mutations of it. The mutations are the same in every run.

use overlay_fuzz::{TARGETS, folder, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// The number of mutations of each corpus file, unless `CORPUS_MUTATIONS` sets another one.
const MUTATIONS: usize = 2000;

#[test]
fn the_seed_files_match_the_current_encoding() {
    for (target, name, bytes) in seeds() {
        let path = folder(target).join(name);
        let stored = std::fs::read(&path).unwrap();
        assert_eq!(stored, bytes, "{}: `cargo run -p overlay-fuzz` updates it", path.display());
    }
}

#[test]
fn no_target_panics() {
    let mutations = std::env::var("CORPUS_MUTATIONS").map_or(MUTATIONS, |count| count.parse().unwrap());
    let mut rng = SmallRng::seed_from_u64(7);
    for (name, target) in TARGETS {
        let mut corpus: Vec<Vec<u8>> = std::fs::read_dir(folder(name))
            .unwrap()
            .map(|entry| std::fs::read(entry.unwrap().path()).unwrap())
            .collect();
        corpus.sort();
        assert!(!corpus.is_empty(), "{name} has no seed");
        target(&[]);
        for seed in &corpus {
            target(seed);
            for _ in 0..mutations {
                target(&mutated(seed, &mut rng));
            }
        }
    }
}

/// Returns a copy of the seed with one to four random changes: it changes, inserts or removes a byte, or cuts off the
/// end.
fn mutated(seed: &[u8], rng: &mut SmallRng) -> Vec<u8> {
    let mut bytes = seed.to_vec();
    for _ in 0..rng.random_range(1..5) {
        let at = rng.random_range(0..=bytes.len());
        match rng.random_range(0..5) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.random()),
            2 if at < bytes.len() => drop(bytes.remove(at)),
            3 if at < bytes.len() => bytes[at] = [0, 0x7f, 0x80, 0xff][rng.random_range(0..4)],
            _ if at < bytes.len() => bytes[at] ^= 1 << rng.random_range(0..8),
            _ => {}
        }
    }
    bytes
}
