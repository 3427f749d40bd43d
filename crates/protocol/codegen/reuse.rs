//! Generates the code that reuses array allocations of the hot messages. The pools (`Shelf`) are in `src/reuse.rs`.

use crate::codegen::schema::{Field, Message, Struct, Type};
use crate::codegen::{names, types};

const HOT: [&str; 4] = ["ProduceRequest", "ProduceResponse", "FetchRequest", "FetchResponse"];

/// The non-nullable struct array fields of a struct, each with its element type name.
fn arrays(s: &Struct) -> impl Iterator<Item = (&Field, &str)> {
    s.fields.iter().filter_map(|field| {
        let Type::Array(item) = &field.kind else { return None };
        let Type::Struct(name) = &**item else { return None };
        field.nullable.is_none().then_some((field, name.as_str()))
    })
}

fn shelf(item: &str) -> String {
    names::snake(item).to_uppercase()
}

/// Whether arrays of this struct are pooled.
pub(super) fn has_shelf(message: &Message, s: &Struct) -> bool {
    HOT.contains(&message.name.as_str()) && message.structs.iter().flat_map(arrays).any(|(_, item)| item == s.name)
}

/// Generates a struct's thread-local pool and `fn list`.
pub(super) fn list(s: &Struct) -> String {
    let (name, shelf) = (types::struct_name(s), shelf(&s.name));
    format!(
        "thread_local!(static {shelf}: Shelf<{}> = const {{ Shelf::empty() }});
impl<'a> {name} {{
/// An empty array, with the memory of one that this thread has recycled.
#[inline]
pub fn list() -> Vec<Self> {{ {shelf}.with(Shelf::take) }}
}}
",
        name.replace("'a", "'static")
    )
}

/// `fn recycle` of a hot message.
pub(super) fn recycle(message: &Message) -> String {
    if !HOT.contains(&message.name.as_str()) {
        return String::new();
    }
    format!(
        "impl<'a> {} {{
/// Drops it, and keeps the memory of its arrays for the next one of this thread.
#[inline]
pub fn recycle(mut self) {{\nlet s = &mut self;\n{}}}\n}}\n",
        types::struct_name(message.root()),
        keep_arrays(message, message.root())
    )
}

/// Generates code that returns the arrays of the local `s` to their pools, innermost first.
fn keep_arrays(message: &Message, s: &Struct) -> String {
    let keep = |(field, item): (&Field, &str)| {
        let (field, inner, shelf) = (names::field(&field.name), keep_arrays(message, message.find(item)), shelf(item));
        format!(
            "if s.{field}.capacity() > 0 {{\nfor s in &mut s.{field} {{\n{inner}}}
{shelf}.with(|shelf| shelf.keep(std::mem::take(&mut s.{field})));\n}}\n"
        )
    };
    arrays(s).map(keep).collect()
}
