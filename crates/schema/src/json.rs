//! JSON Schema, drafts 4 to 2020-12. Numbers are exact, patterns are Java's, and all work is bounded.

mod compile;
mod formats;
pub(crate) mod graph;
pub(crate) mod number;
mod pattern;
mod resources;
mod validate;
