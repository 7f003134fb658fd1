//! The prost types of `proto/`. They are private: other crates see only the validated domain types.
#![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]

include!("generated/peerchannel.v1.rs");
