//! Browsing, filtering, decoding and exporting records.

use super::site::{Page, encode};
use super::*;

/// The partition and offset of each row.
fn rows(page: &Page) -> Vec<(i64, i64)> {
    let parse = |link: &String| {
        let (partition, offset) = link.split_once("&offset=").unwrap();
        (partition.parse().unwrap(), offset.split('&').next().unwrap().parse().unwrap())
    };
    page.between("&amp;partition=", "\"").iter().map(parse).collect()
}

/// The rows of all pages.
fn all_rows(site: &Site, query: &str) -> Vec<(i64, i64)> {
    let (mut all, mut path) = (Vec::new(), format!("/messages?{query}"));
    loop {
        let page = site.get(&path).assert(200, "");
        all.extend(rows(&page));
        if page.body.contains("data-remaining=\"0\"") {
            return all;
        }
        path = page.between("data-key=\"]\" href=\"", "\"").remove(0);
    }
}

fn export(site: &Site, query: &str) -> Vec<Value> {
    site.get(&format!("/export?{query}")).body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn pages_hold_every_matching_record_once_and_in_order() {
    let server = server();
    paging(&server, &Site::standalone(&server, ""));
}

pub(super) fn paging(server: &Server, site: &Site) {
    // Record `n` has the timestamp of second `n`. Partition 0 has most records, and partition 3 has none.
    let partition = |n: i64| [0, 1, 0, 0, 2, 0, 1][n as usize % 7];
    let place = |n| (partition(n), (0..n).filter(|earlier| partition(*earlier) == partition(n)).count() as i64);
    let record = |n: i64| {
        let (key, value, headers) =
            (format!("Key{}", n % 3), json!({ "n": n, "rare": n % 211 == 0 }), json!({ "h": n % 5 }));
        json!({ "partition": partition(n), "timestamp": n * 1000, "key": key, "value": value, "headers": headers })
    };
    site.submit("/topics", "topic=paged&partitions=4&configs=retention.ms%3D-1");
    produce_json(server, "paged --compression zstd --property batch.size=900", (0..700).map(record));
    let check = |query: &str, is_selected: &dyn Fn(i64) -> bool| {
        let mut expected: Vec<_> = (0..700).filter(|n| is_selected(*n)).map(place).collect();
        if !query.contains("from=") {
            expected.reverse();
        }
        assert_eq!(all_rows(site, &format!("topic=paged&{query}")), expected, "{query}");
        assert_eq!(export(site, &format!("topic=paged&{query}")).len(), expected.len(), "{query}");
    };
    check("", &|_| true);
    check("from=earliest", &|_| true);
    check("from=1970-01-01+00:10:00", &|n| n >= 600);
    check("from=15m", &|_| false);
    check("from=130&partition=1", &|n| partition(n) == 1 && place(n).1 >= 130);
    check("key=kEY1", &|n| n % 3 == 1);
    check("key=1&header=h%3D2&from=0", &|n| n % 15 == 7);
    check(&format!("value={}", encode("\"rare\": true")), &|n| n % 211 == 0);
    check("key=79+32&format=hex", &|n| n % 3 == 2);
    assert_eq!(site.get("/export?topic=paged&partition=2").body, run(server, "consume paged:2 --from beginning -e -J"));

    let tail = |page: &Page| site.get(&page.between("data-tail=\"", "\"")[0]);
    let first = site.get("/messages?topic=paged&live=1");
    produce_json(server, "paged", (700..702).map(record));
    let second = tail(&first);
    assert_eq!((rows(&second), rows(&tail(&second))), (vec![place(701), place(700)], vec![]));
}

#[test]
fn json_is_found_by_its_meaning() {
    let server = server();
    run(&server, "topic create t -p 1");
    let spellings =
        [r#"{"name":"Müller 😀","n":100}"#, "{ \"name\" : \"M\\u00fcller \\ud83d\\ude00\",\n\"n\" : 1e2 }", "{}"];
    produce_json(&server, "t", spellings.map(|json| json!({ "key": json, "value": json, "headers": { "h": json } })));
    let site = Site::standalone(&server, "");
    let texts = ["müller", "😀\", \"n\": 100.0"].map(|text| ["key", "value", "header"].map(|name| (name, text)));
    for (name, text) in texts.concat().into_iter().chain([("field", "n=100 and @key.name~ü and @header.h.n>99")]) {
        let query = format!("topic=t&{name}={}", encode(text));
        assert_eq!(all_rows(&site, &query), [(0, 1), (0, 0)], "{query}");
        assert_eq!(export(&site, &query).len(), 2);
    }
    site.get(&format!("/messages?topic=t&field={}", encode("<i/id=markup>"))).assert(400, "is not a field");
}

#[test]
fn binary_numbers_and_internal_topics_are_decoded() {
    let (server, site) = Site::embedded(schemas::with_registry(milena()));
    site.expect("/schemas", "No subjects found");
    run(&server, "topic create t -p 1");
    produce_json(&server, "t", [json!({ "key": "\x02\x01", "value": "\0\0\0\0\0\0\x01\0" })]);
    site.get("/messages?topic=t&value=256").assert(200, "02 01 256 int64");
    site.get("/messages?topic=t&key_format=int16le&format=int32&key=258").assert(200, "258 int16le not decoded 00");
    assert_eq!(site.get("/export?topic=t&format=int64").body, run(&server, "consume t --from 0 -eJ --value-type long"));
    run(&server, "group reset g --topic t --to latest --execute");
    site.expect("/messages?topic=__consumer_offsets&field=@key.group%3Dg+and+offset%3D1", r#"{ "offset" : 1 ,"#);
}

#[test]
fn large_records_are_paged_in_smaller_windows_and_shown_in_part() {
    let (server, value) = (server(), "x".repeat(900_000));
    topic(&server, "t", 1, &format!("{value}\n").repeat(12));
    let site = Site::standalone(&server, "");
    assert_eq!(all_rows(&site, "topic=t"), (0..12).rev().map(|offset| (0, offset)).collect::<Vec<_>>());
    assert!(site.get("/record?topic=t&partition=0&offset=3").assert(200, "shown in part").body.len() < 200_000);
    assert!(site.get("/record?topic=t&partition=0&offset=3&raw=value").body == value);
}

#[test]
fn aborted_and_open_transactions_are_marked() {
    let server = server();
    transactions(&server, &Site::standalone(&server, ""));
}

pub(super) fn transactions(server: &Server, site: &Site) {
    site.submit("/topics", "topic=txn");
    with_client(server, async |client| {
        let producer = client
            .producer()
            .transactional_id(MARKUP)
            .set("transaction.timeout.ms", "900000")
            .unwrap()
            .build()
            .unwrap();
        let begin = async |value: &str| {
            let transaction = producer.begin().await.unwrap();
            transaction.send(&Record::to("txn").value(value)).await.unwrap().await.unwrap();
            transaction
        };
        begin("one").await.abort().await.unwrap();
        begin("two").await.commit().await.unwrap();
        let _open = begin("three").await;
        site.expect("/messages?topic=txn", "4 null unstable three")
            .assert(200, "2 null two")
            .assert(200, "0 null aborted one");
        site.expect("/partition?topic=txn&partition=0", "High watermark 5 Last stable offset 4 Log start 0");
        site.expect("/record?topic=txn&partition=0&offset=1", "transactional, control, abort marker");
        let previous = |offset| site.get(&format!("/record/previous?topic=txn&partition=0&offset={offset}"));
        assert_eq!(previous(4).header("location"), "/record?topic=txn&partition=0&offset=2");
        previous(0).assert(404, "no earlier record");

        std::thread::scope(|scope| {
            let exported = scope.spawn(|| export(site, "topic=txn"));
            site.expect("/transactions", &format!("{MARKUP} Ongoing"));
            site.submit("/transactions/abort", &format!("id={}", encode(MARKUP)));
            site.expect("/messages?topic=txn", "aborted three");
            assert_eq!(exported.join().unwrap().iter().map(|line| &line["value"]).collect::<Vec<_>>(), ["two"]);
        });
    });
}

#[test]
fn schemas_decode_filter_and_encode_records() {
    let (server, file) = (server(), mock::data("customer.proto"));
    let arguments = format!("{} --value-schema local={}", registry_option(&server, Duration::ZERO), file.display());
    let site = Site::standalone(&server, &arguments);
    for name in ["avro", "proto", "json"] {
        let sample = mock::samples().into_iter().find(|sample| sample["topic"] == name).unwrap();
        let (topic, value) = (format!("topic={name}"), sample["value"].to_string());
        site.submit("/topics", &topic);
        produce_json(&server, name, [json!({ "value_base64": sample["record"] })]);
        site.submit("/produce", &format!("{topic}&value_format=schema&value={}", encode(&value)));
        site.submit("/produce", &format!("{topic}&value_format=hex&value=00+00000063+00"));
        assert_eq!(all_rows(&site, &format!("{topic}&value=customer")), [(0, 1), (0, 0)]);
        assert_eq!(all_rows(&site, &format!("{topic}&field=customer~")), [(0, 1), (0, 0)]);
        assert!(export(&site, &topic)[..2].iter().all(|line| line["value"] == sample["value"]), "{name}");
        site.get(&format!("/messages?{topic}"))
            .assert(200, "not decoded 00 00 00 00 63 00")
            .assert(200, "\"customer\"");
        let page = site.get(&format!("/record?{topic}&partition=0&offset=0")).body;
        assert!(page.contains("/schema?id=") && (name == "json" || page.contains("2026-12-01T10:00:00Z")), "{page}");
    }
    site.submit("/topics", "topic=local");
    site.submit("/produce", r#"topic=local&value_format=schema&value={"name":"Al"}"#);
    site.get("/messages?topic=local").assert(200, r#"{ "name" : "Al" }"#);
    site.get("/messages?topic=local&format=hex").assert(200, "0a 02 41 6c");

    let without_credentials = format!("schema.registry.url=http://{}", mock::start(|stream| stream));
    let site = Site::standalone(&server, &config_option(&server, &without_credentials));
    site.get("/messages?topic=avro").assert(200, "not decoded");
    site.get("/messages?topic=avro&value=customer").assert(424, "401");
    assert!(export(&site, "topic=avro")[0]["error"].is_string());
}
