//! Makes `cargo run` compile the libraries with the features that the tests need, so that `cargo test` reuses them.
//!
//! Cargo unifies the features of the workspace's default members, and this crate is one. Nothing depends on it, so
//! `cargo install` and a build with `--package trialnet` do not have these features. `cargo xtask static` checks both.

use {
    ahash as _, hashbrown as _, nix as _, num_bigint as _, num_integer as _, regex_automata as _, tokio as _,
    tungstenite as _,
};
