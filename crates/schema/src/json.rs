//! JSON Schema, drafts 4 to 2020-12. Numbers are exact, patterns are Java's, and all work is bounded.

mod compatibility;
mod compile;
mod formats;
pub(crate) mod graph;
pub(crate) mod number;
mod pattern;
pub(crate) mod print;
mod resources;
mod sample;
mod validate;
