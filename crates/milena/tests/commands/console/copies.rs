//! The produce form, copies of records, and dead letters.

use super::site::{Page, encode};
use super::*;

/// The key, value and headers of each record.
pub(super) fn contents(server: &Server, topic: &str) -> Vec<String> {
    let format = "%K:%{k:hex}/%S:%{s:hex}/%{h:hex}\\n";
    run(server, &format!("consume {topic} --from earliest -e -f {format}")).lines().map(str::to_owned).collect()
}

/// Records that a form would change if it showed them as text.
pub(super) fn awkward_records() -> [Value; 7] {
    let headers = json!([
        { "key": "a", "value": "1" }, { "key": " b=", "value": "x\r\n" }, { "key": "a", "value": null },
        { "key": "a", "value": "" }, { "key": "c", "value_base64": "AP8=" }, { "key": MARKUP, "value": MARKUP },
    ]);
    [
        json!({ "key": "k\n", "value": "\r\none\r\ntwo", "headers": headers }),
        json!({ "key": "", "value": null }),
        json!({ "key": null, "value": "" }),
        json!({ "key": " \u{feff}\u{85}\t", "value": "a\rb\nc\r\n" }),
        json!({ "key": "\0\0\0\x07", "value_base64": "/wANCg==" }),
        json!({ "key": MARKUP, "value": format!("\n\n</textarea>{MARKUP} ") }),
        json!({ "value": "\0".repeat(200_000), "headers": { "long": "x".repeat(200_000) } }),
    ]
}

/// The fields of the produce form, as a browser sends them.
fn fields(page: &Page) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    for name in ["topic", "copy", "return", "to", "key", "keep_headers"] {
        form.extend_pairs(page.between(&format!("name=\"{name}\" value=\""), "\"").pop().map(|value| (name, value)));
    }
    for name in ["value", "headers"] {
        let element = page.between(&format!("<textarea name=\"{name}\""), "</textarea>").remove(0);
        let text = element.split_once('>').unwrap().1;
        form.append_pair(name, &text.strip_prefix('\n').unwrap_or(text).replace('\n', "\r\n"));
    }
    for name in ["key_format", "value_format"] {
        let options = page.between(&format!("<select name=\"{name}\""), "\" selected").remove(0);
        form.append_pair(name, options.rsplit('"').next().unwrap());
    }
    form.finish()
}

#[test]
fn a_copy_keeps_the_bytes_of_its_unedited_parts() {
    let server = server();
    run(&server, "topic create t -p 3");
    run(&server, "topic create other -p 1");
    produce_json(&server, "t -p 2", awkward_records());
    let originals = contents(&server, "t");
    let site = Site::standalone(&server, "");
    let form = |offset| fields(&site.get(&format!("/produce?topic=t&copy=2:{offset}")).assert(200, "Send a copy"));
    for offset in 0..originals.len() {
        site.submit("/produce", &form(offset));
    }
    assert!(contents(&server, "t:2")[originals.len()..] == originals);

    site.submit("/produce", &format!("to=other&{}", form(0).replace("two", "2")));
    assert_eq!(contents(&server, "other"), [originals[0].replace("10:0d0a6f6e650d0a74776f", "8:0d0a6f6e650d0a32")]);
    for offset in [1, 6] {
        site.post("/produce", &format!("value=typed&{}", form(offset))).assert(400, "its format would ignore");
    }
    site.post("/produce", &format!("to=absent&{}", form(0))).assert(404, "Topic absent");
    site.get("/produce?topic=t&copy=0:0").assert(404, "t-0 has no record at offset 0");
}

#[test]
fn the_form_keeps_its_values_without_scripts() {
    let server = server();
    run(&server, "topic create t -p 1");
    let site = Site::standalone(&server, "");
    let values = "key=k&value=3000000000&headers=a%3Db&key_format=&value_format=int";
    let rejected = site.post("/produce", &format!("topic=t&{values}32")).assert(400, "not a number of the type int32");
    assert!(fields(&rejected).ends_with(&format!("{values}32")));
    let next = site.get(&site.submit("/produce", &format!("topic=t&{values}64"))).assert(200, "at offset 0");
    assert!(fields(&next).ends_with(&format!("{values}64")));
}

#[test]
fn an_edited_copy_keeps_its_schema_and_message_type() {
    let (server, site) = Site::embedded(schemas::with_registry(milena()));
    site.expect("/schemas", "No subjects found");
    for added in ["", "int32 m = 2;"] {
        let schema = format!("syntax = \"proto3\"; message A {{}} message B {{ int32 n = 1; {added} }}");
        site.submit("/schemas/register", &format!("subject=t-value&type=PROTOBUF&schema={}", encode(&schema)));
    }
    run(&server, "topic create t -p 1");
    // The first version's second message. The last record has a field that this version lacks.
    let id = "\0\0\0\0\x01\x02\x02";
    let in_header = json!({ "value": "\x08\x4d", "headers": { "__value_schema_id": id } });
    let [known, unknown] = ["", "\x10\x01"].map(|more| json!({ "value": format!("{id}\x08\x4d{more}") }));
    produce_json(&server, "t", [known, in_header, unknown]);
    let form = |offset| fields(&site.get(&format!("/produce?topic=t&copy=0:{offset}")).assert(200, r#"{"n":77}"#));
    site.submit("/produce", &form(0).replace("77", "1"));
    site.submit("/produce", &form(1).replace("77", "1"));
    site.post("/produce", &form(2).replace("77", "1")).assert(400, "fields that its schema lacks");
    site.submit("/produce", &form(2));
    let all = contents(&server, "t");
    assert_eq!(all[3..], [all[0].replace("084d", "0801"), all[1].replace("084d", "0801"), all[2].clone()]);
}

/// `headers` are `name=value` words.
fn letter(value: Option<&str>, headers: &str) -> Value {
    let headers = headers.split(' ').map(|word| word.split_once('=').unwrap());
    json!({ "value": value, "headers": Value::from_iter(headers.map(|(key, value)| json!({ "key": key, "value": value }))) })
}

/// Returns the records that the preview selects.
fn return_all(site: &Site, query: &str) -> Page {
    let boxes = site.get(&format!("/dead-letters?{query}")).assert(200, "").between("name=\"record\" value=\"", ">");
    let checked = boxes.iter().filter(|it| it.ends_with("checked")).map(|it| it.split('"').next().unwrap());
    site.post("/dead-letters", &format!("{query}&record={}", Vec::from_iter(checked).join("&record=")))
}

#[test]
fn dead_letters_return_to_their_partition_without_the_headers_of_their_failure() {
    let server = server();
    run(&server, "topic create t -p 9");
    run(&server, "topic create failed -p 1");
    let headers = [
        "__connect.errors.topic=earlier __connect.errors.topic=t __connect.errors.partition=5",
        &format!("__streams.errors.topic=t __streams.errors.partition=5 __streams.errors.message={MARKUP}"),
        "kafka_dlt-original-topic=t kafka_dlt-original-partition=\0\0\0\x05 kafka_dlt-exception-fqcn=E",
        "kafka_original-topic=t kafka_original-partition=\0\0\0\x05 retry_topic-attempts=2 kafka_original-topic=t-retry",
        "x-original-topic=t x-original-partition=\0\0\0\x05 x-exception-message=m",
        "__connect.errors.topic=absent",
        "__connect.errors.topic=_schemas",
        "plain=1",
    ];
    let letters =
        headers.iter().enumerate().map(|(n, it)| letter(Some(&n.to_string()), &format!("x-original-url=u {it}")));
    produce_json(&server, "failed", letters);
    let site = Site::standalone(&server, "");
    site.get("/messages?topic=failed").assert(200, "Return dead letters");
    let result = return_all(&site, "topic=failed").assert(200, "5 returned, 2 failed");
    result.assert(200, "0:5 failed Topic absent").assert(200, "_schemas is an internal topic");

    site.get("/record?topic=failed&partition=0&offset=1").assert(200, &format!("Dead letter from t : {MARKUP}"));
    produce_json(&server, "failed", [letter(Some("wrong"), &format!("x-original-url=u {}", headers[1]))]);
    site.submit("/produce", &format!("value=5&{}", fields(&site.get("/produce?topic=failed&copy=0:8&return=1"))));
    wait_until("the commit's markers", || contents(&server, "t:5").len() >= 6);
    assert_eq!(contents(&server, "t:5"), Vec::from_iter((0..6).map(|n| format!("-1:/1:3{n}/x-original-url=75"))));
    site.post("/dead-letters", "topic=failed&record=0:7").assert(200, "No header names");
    return_all(&site, "topic=failed&header=plain&to=t").assert(200, "1 returned, 0 failed");
    site.post("/dead-letters", "topic=failed").assert(400, "Select between");
}

#[test]
fn a_returned_letter_is_marked_and_returns_no_second_time() {
    let server = server();
    run(&server, "topic create t failed -p 1");
    produce_json(&server, "failed", ["a", "b", "c"].map(|value| letter(Some(value), "__connect.errors.topic=t")));
    let site = Site::standalone(&server, "");
    let form = |offset: u32| fields(&site.get(&format!("/produce?topic=failed&copy=0:{offset}&return=1")));
    run(&server, "topic redrive failed --value a --execute");
    site.submit("/produce", &form(1));

    let preview = site.expect("/dead-letters?topic=failed", "0:1 returned").assert(200, "0:0 returned");
    let boxes = preview.between("name=\"record\" value=\"", ">");
    assert_eq!(Vec::from_iter(boxes.iter().map(|it| it.ends_with("checked"))), [false, false, true]);

    site.post("/produce", &form(0)).assert(400, "already returned");
    let all = "topic=failed&record=0:0&record=0:1&record=0:2";
    site.post("/dead-letters", all).assert(200, "1 returned, 0 failed, 2 already returned");
}

#[test]
fn a_share_groups_dead_letter_is_read_again_from_its_source() {
    let server = server();
    run(&server, "topic create t -p 1");
    run(&server, "topic create dlq.g -p 1");
    let later = milena_operations::time::now_ms() + 1_800_000;
    produce_json(&server, "t", [letter(Some("a"), "own=1"), json!({ "value": "newer", "timestamp": later })]);
    let letters = [(None, 0), (Some("a"), 0), (Some("b"), 1), (Some("c"), 99), (None, 1), (None, 99)];
    let headers = "__dlq.errors.topic=t __dlq.errors.partition=0 __dlq.errors.offset";
    produce_json(&server, "dlq.g", letters.map(|(value, offset)| letter(value, &format!("{headers}={offset}"))));
    return_all(&Site::standalone(&server, ""), "topic=dlq.g").assert(200, "4 returned, 2 failed");
    wait_until("the commit's markers", || contents(&server, "t").len() >= 6);
    assert_eq!(run(&server, "consume t --from 2 -e -f %s[%h]"), "a[own=1]a[own=1]b[]c[]");
}
