//! Has no code. Cargo chooses a dependency's features from the packages that one command selects, so `cargo test -p A` and
//! `cargo test -p B` would each build their own copies. This package asks for all dependencies with all features in use, and
//! the tests of each package depend on it. `scripts/check-deps` notices a dependency that is missing here.
