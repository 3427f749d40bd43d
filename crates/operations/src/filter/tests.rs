use super::*;

/// One document, as different writers spell it.
const SPELLINGS: [&str; 4] = [
    r#"{"name":"Müller, 😀","url":"a/b","say":"\"hi\"","total":1500,"items":[{"n":0.5},{"n":2}],"größe":{},"a.b":null}"#,
    r#"{"name": "M\u00fcller, \ud83d\ude00", "url": "a\/b", "say": "\u0022hi\u0022", "total": 1500.0,
        "items": [{"n": 0.50}, {"n": 2}], "gr\u00f6\u00dfe": {}, "a.b": null}"#,
    "\u{feff} {\r\n\t\"name\" : \"\\u004D\\u00FCller, \\uD83D\\uDE00\" ,\"url\" :\"a/b\",\"say\":\"\\\"hi\\\"\",\n\
     \"total\" : 1.5E+3 , \"items\" : [ { \"n\" : 5e-1 } , { \"n\" : 2 } ], \"größe\" : { }, \"a.b\" : null }\n",
    "\0\0\0\0\"{\"name\":\"Müller, 😀\",\"url\":\"a/b\",\"say\":\"\\\"hi\\\"\",\"total\":15e2,\
     \"items\":[{\"n\":0.5},{\"n\":2.0}],\"größe\":{},\"a.b\":null}",
];

fn contains(value: &str, text: &str) -> bool {
    let mut filter = Filter::default();
    filter.add_value(text);
    filter.matches(&[], &[value.as_bytes().into()], Headers::default())
}

fn holds(value: &str, expression: &str) -> bool {
    let mut filter = Filter::default();
    filter.add_field(expression).unwrap();
    filter.matches(&[], &[value.as_bytes().into()], Headers::default())
}

/// The searches are separated by semicolons.
#[track_caller]
fn check(search: fn(&str, &str) -> bool, value: &str, hits: &str, misses: &str) {
    for (searches, expected) in [(hits, true), (misses, false)] {
        for text in searches.split(';') {
            assert_eq!(search(value, text), expected, "{text} in {value}");
        }
    }
}

#[test]
fn a_text_is_found_in_every_spelling() {
    for json in SPELLINGS {
        check(contains, json, r#"MÜLLER;r, 😀;M\u00fcller;\ud83d\ude00;a/b;"hi";\"hi\";größe"#, "r,😀;Mül ler; url ");
        check(contains, json, r#""name" : "Mü;name":"Mü;b", "say;[{"n":0.5}, {;ße": {}"#, r#""name":"a"#);
        check(contains, json, r#"1500;1500.00;"total": 1.5e3,;total":1500"#, r#"15.0;"total":150.0;01500"#);
    }
}

#[test]
fn a_field_is_compared_in_every_spelling() {
    for json in SPELLINGS {
        check(holds, json, r#"name=Müller, 😀;name~MÜL;url == "a\/b";url='a/b';url>a"#, "name=Müller;url=A/B;url~Mü");
        check(holds, json, "total=1500;total>999;total<=1.5e3;total!=1", r#"total=150;total>1500;total="1500";no!=1"#);
        check(holds, json, "items.n=2;items[0].n<1;$.items[*].n=2;.items[].n=0.5", "items[0].n=2;n=2;items.n!=2");
        check(holds, json, r#"größe={};a.b=null;"a.b"~;@key=null;items={"n":2}"#, "a~;no=null;@value=null");
        check(holds, json, "total>1 and url=a/b;no=1 and no=2 or total>1", r#"total>1 and no=1;url="x or total>1""#);
    }
}

#[test]
fn numbers_keep_all_their_digits() {
    let json = r#"{"id":9007199254740993,"price":"12.30","zip":"007","zero":-0.0,"huge":1e999999999}"#;
    check(holds, json, "id>9007199254740992;price=12.3;zip=007;zero=0", "id=9007199254740992;zip=7;huge=1e999");
    check(contains, json, "9.007199254740993e15", "9007199254740992");
}

#[test]
fn plain_text_is_taken_literally() {
    check(contains, r"C:\new a,b 1.0 ΟΔΟΣΑ", r"c:\new;ΟΔΟΣ", "a, b;1.00;\n");
    check(holds, "user-17", "@value=user-17;@value~R-1", "@value=user-1;a=1");
    check(holds, "17", r#"@value=17.0;@value="17""#, r#"@value="17.0""#);
}

#[test]
fn wrapped_and_damaged_json_is_searched() {
    let wrapped = serde_json::json!({ "body": SPELLINGS[1] }).to_string();
    assert!(contains(&wrapped, "\"name\":\"Müller") && holds(&wrapped, "body.total=1500"));
    let damaged = r#"{"a":NaN,"a":1,"b":"\ud83d \u00fc\x","c":{"d":"\u00e4\u00"#;
    check(contains, damaged, "ü;ä", "ö");
    check(holds, damaged, "a=NaN;a=1;c.d~ä", "a=2");
    assert!(!holds(&"[".repeat(50_000), "a=1"));
}

#[test]
fn every_part_of_a_document_finds_its_other_spelling() {
    let json = SPELLINGS[0].split_once("1500").unwrap().0.replace("\\\"", "");
    let spaced = json.replace("\":", "\" : ").replace('ü', "\\u00fc");
    for (at, _) in json.char_indices() {
        assert!(contains(&spaced, &json[..at]) && contains(&spaced, &json[at..]), "{at}");
    }
}

#[test]
fn a_malformed_comparison_is_rejected() {
    for text in ["a", "a:1", "=1", "a=>1", "a>", "a=\"b", "a=b and c", "a=1 and and b=1", "(a=1 or b=1) and c=1"] {
        assert!(Filter::default().add_field(text).is_err(), "{text}");
    }
}

#[test]
fn the_order_of_members_and_the_blanks_around_signs_do_not_matter() {
    let json = r#"{"a":{"x":[1,{"p":1,"q":2}],"y":"b"},"n":1}"#;
    check(holds, json, r#"a={"y":"b","x":[1,{"q":2,"p":1}]}"#, r#"a={"y":"b"};a.x=[{"p":1,"q":2},1]"#);
    check(holds, json, "n=1&&a.y=b;n=2||a.y=b;n=1 && a.y=b", "n=1&&a.y=c");
}
