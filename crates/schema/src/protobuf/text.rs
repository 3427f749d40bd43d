//! The `.proto` language.

mod lexer;
mod literal;
mod parser;
mod printer;

pub(super) use literal::{escape_ascii, integer, unescape};
pub(super) use parser::parse;
pub(super) use printer::print;
