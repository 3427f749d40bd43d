//! Sorts slices and collects B-trees with little generated code, for a shorter build.
//!
//! The compiler generates the standard library's stable sort anew for each closure, which is about 7 kB of optimized
//! code. Each `collect` into a `BTreeMap` or `BTreeSet` has such a sort too. The methods here take a few times as long on
//! large inputs, and a tree of sorted input has up to twice the nodes. So code that runs for each record or request keeps
//! the standard ones.

mod collect;
mod sort;

pub use collect::CollectOrdered;
pub use sort::SortIndirect;
