//! Schemas that are deep, wide, or exponential when expanded. A test thread has 2 MiB of stack, and a comparison that is
//! not linear runs into its limit of steps.

use milena_schema::Format::{self, Avro, Json};
use milena_schema::limits::*;

use super::avro::expand;
use super::{assert_rejected, backward, parse, valid};

fn list(indexes: impl Iterator<Item = usize>, template: &str) -> String {
    let item = |index: usize| template.replace("@+", &(index + 1).to_string()).replace('@', &index.to_string());
    indexes.map(item).collect::<Vec<_>>().join(",")
}

/// Widening the type `LEAF` passes, and narrowing it is explained.
fn assert_compared(format: Format, old: &str, new: &str) {
    let [narrow, wide] = if format == Avro { ["'int'", "'long'"] } else { ["{'type':'integer'}", "{'type':'number'}"] };
    let old = valid(format, &old.replace("LEAF", narrow));
    let new = valid(format, &new.replace("LEAF", wide));
    assert_eq!(backward(&old, &new), [""; 0]);
    let messages = backward(&new, &old);
    assert!(messages.concat().contains("the type is int"), "{messages:?}");
    assert!(messages.len() <= MAX_MESSAGES && messages.iter().all(|message| message.len() < 1000));
    assert_eq!(new.normalized().len(), new.text().len());
}

#[test]
fn nesting_works_up_to_its_limit() {
    for (format, open, close, levels) in [
        (Avro, "{'type':'array','items':", "}", 1),
        (Avro, "{'type':'record','name':'R@','fields':[{'name':'a','type':", "}]}", 3),
        (Json, "{'items':", "}", 1),
        (Json, "{'anyOf':[{'type':'null'},{'items':", "}]}", 3),
    ] {
        let nested = |count| (0..count).fold("LEAF".to_owned(), |inner, at| list(at..=at, open) + &inner + close);
        let count = (MAX_NESTING - 1) / levels;
        assert_compared(format, &nested(count), &nested(count));
        assert_rejected(format, &nested(count + 2), "nested deeper than 200");
    }
}

#[test]
fn a_long_chain_of_diamonds_is_compared() {
    let links = list(0..2000, "'d@':{'properties':{'a':{'$ref':'#/$defs/d@+'},'b':{'$ref':'#/$defs/d@+'}}}");
    let json = format!("{{'$ref':'#/$defs/d0','$defs':{{{links},'d2000':LEAF}}}}");
    assert_compared(Json, &json, &json);
    // Each version defines the chain in a field that the other lacks, so it is compared from its head.
    let links = list((0..2000).rev(), "{RECORD:'R@','fields':[{A:'R@+'},{B:['null','R@+']}]}");
    let types = format!("['null',{{RECORD:'R2000','fields':[{{A:LEAF}}]}},{links}]");
    let [old, new] =
        ["x", "y"].map(|name| expand(&format!("<{{'name':'{name}','type':{types},'default':null}},{{A:'R0'}}>")));
    assert_compared(Avro, &old, &new);
}

#[test]
fn wide_schemas_are_compared_in_any_order() {
    for (format, outer, item) in [
        (Avro, "[…]", "{RECORD:'R@','fields':[{A:LEAF}]}"),
        (Avro, "[…]", "{RECORD:'p@.R@','aliases':['S@'],'fields':[{A:LEAF}]}"),
        (Avro, "<…>", "{'name':'f@','type':LEAF}"),
        (Json, "{'properties':{…}}", "'p@':LEAF"),
        (Json, "{'items':LEAF,'enum':[…]}", "@"),
        (Json, "{'anyOf':[…]}", "{'allOf':[{'const':@},{'items':LEAF}]}"),
        (Json, "{'oneOf':[…]}", "{'properties':{'kind':{'const':@},'a':LEAF}}"),
    ] {
        let [old, new] =
            [list(0..3000, item), list((0..3000).rev(), item)].map(|items| expand(&outer.replace('…', &items)));
        assert_compared(format, &old, &new);
    }
}

#[test]
fn defaults_that_expand_exponentially_are_checked() {
    let links = list((0..100).rev(), "{RECORD:'R@','fields':[{A:'R@+','default':{}},{B:'R@+','default':{}}]}");
    valid(Avro, &expand(&format!("[{{RECORD:'R100','fields':[]}},{links}]")));
}

#[test]
fn the_longest_chain_of_references_is_resolved() {
    let link = expand("{RECORD:'R@','fields':[{A:['null',{'type':'array','items':'R@+'}]}]}");
    let mut texts = vec![expand(&format!("{{RECORD:'R{MAX_REFERENCE_DEPTH}','fields':[]}}"))];
    texts.extend((1..MAX_REFERENCE_DEPTH).rev().map(|at| list(at..=at, &link)));
    let references: Vec<_> = texts.iter().map(|text| ("", text.as_str())).collect();
    let resolved = parse(Avro, &list(0..1, &link), &references).unwrap().resolved().unwrap();
    assert_eq!(resolved.matches("record").count(), MAX_REFERENCE_DEPTH + 1);
}

/// Two cycles whose lengths are coprime have the product of their lengths as pairs.
#[test]
fn a_comparison_past_its_limit_is_incompatible() {
    let [old, new] = [1500, 1501].map(|length| {
        let links = list(0..length, "'d@':{'items':{'$ref':'#/$defs/d@+'}}");
        valid(Json, &format!("{{'$ref':'#/$defs/d0','$defs':{{{links},'d{length}':{{'$ref':'#'}}}}}}"))
    });
    assert!(backward(&old, &new)[0].contains("too complex"));
}

#[test]
fn a_schema_past_a_limit_is_rejected() {
    let long = "n".repeat(100_000);
    let forward = list(0..1000, "{RECORD:'R@','fields':[{A:'R@+'}]}");
    for (format, text, cause) in [
        (Format::Protobuf, " ".repeat(2 * MAX_SCHEMA_BYTES + 1), "larger than"),
        (Json, "[".repeat(100_000), "nested deeper"),
        (Json, format!("{{'enum':[{}0]}}", "0,".repeat(MAX_VALUES)), "JSON values"),
        (Json, "{'multipleOf':1e-999999999}".to_owned(), "digits"),
        (Json, format!("{{'maximum':{}}}", "9".repeat(100_000)), "digits"),
        (Avro, format!("'{long}'"), "is not defined"),
        (
            Avro,
            expand(&format!("{{RECORD:'{long}.R','fields':[],'aliases':[{}]}}", list(0..100, "'a@'"))),
            "full names",
        ),
        (Avro, expand(&format!("[{forward},{{RECORD:'R1000','fields':[]}}]")), "nested deeper"),
    ] {
        assert_rejected(format, &text, cause);
    }
    for (references, cause) in
        [(vec![("a", "{}"); MAX_REFERENCES + 1], "1000 references"), (vec![("a", &*long); 50], "4 MiB")]
    {
        assert!(parse(Json, "{}", &references).err().unwrap().to_string().contains(cause));
    }
}
