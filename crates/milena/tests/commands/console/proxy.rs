//! The console under a path prefix, and with the headers that a proxy changes.

use std::collections::{BTreeMap, BTreeSet};

use regex_lite::Regex;

use super::*;

const URL_ATTRIBUTE: &str = r#"\s(href|src|action|formaction|data-include|data-tail)="([^"]*)"#;

/// Gives every kind of page something to link to. Topic `t` has the record `content`.
pub(super) fn populate(server: &Server, site: &Site) {
    topic(server, "t", 1, "first\ncontent\n");
    run(server, "group reset g --topic t --to-latest --execute");
    site.expect("/schemas", "No subjects found");
    for schema in ["int", "long"] {
        site.submit("/schemas/register", &format!("subject=s&type=AVRO&schema=%22{schema}%22"));
    }
    site.expect(&site.submit("/users", "user=bob&mechanism=SCRAM-SHA-256&password=secret"), "bob");
    site.expect(&site.submit("/quotas", "user=bob&key=producer_byte_rate&value=9"), "bob");
}

/// A server on which every page works.
pub(super) fn with_all_pages() -> Options {
    schemas::with_registry(milena())
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:ANONYMOUS")
}

/// Opens one link for each path and set of field names. Every URL but the `exits` must be under the site's base.
pub(super) fn crawl(site: &Site, exits: &[&str]) {
    let attribute = Regex::new(URL_ATTRIBUTE).unwrap();
    let mut seen = BTreeMap::<String, BTreeSet<Vec<String>>>::new();
    let mut pending = vec!["/".to_owned()];
    while let Some(url) = pending.pop() {
        let (path, query) = url.split_once('?').unwrap_or((&url, ""));
        let names = form_urlencoded::parse(query.as_bytes()).map(|(name, _)| name.into_owned());
        if !seen.entry(path.to_owned()).or_default().insert(Vec::from_iter(BTreeSet::from_iter(names))) {
            continue;
        }
        let page = site.get(&url);
        if page.status == 303 {
            pending.push(site.local(page.header("location")));
            continue;
        }
        assert_eq!(page.status, 200, "{url}: {}", page.text());
        if !page.header("content-type").starts_with("text/html") {
            continue;
        }
        for (_, [name, link]) in attribute.captures_iter(&page.body).map(|found| found.extract()) {
            if !link.starts_with(['#', '?']) && !exits.contains(&link) {
                let link = site.local(site::unescape(link).split('#').next().unwrap());
                pending.extend((!name.ends_with("action")).then_some(link));
            }
        }
    }
    for path in ["/partition", "/record", "/export", "/produce", "/reset", "/schemas/compare", "/assets/console.js"] {
        assert!(seen.contains_key(path), "no link leads to {path}");
    }
}

#[test]
fn every_page_links_and_redirects_under_the_prefix() {
    let (server, stripped) = Site::embedded(with_all_pages().set("milena.console.path.prefix", "ops/kafka/"));
    let site = stripped.under("/ops/kafka");
    populate(&server, &site);
    crawl(&site, &[]);
    assert!(server.log().contains(&format!("console at {}\n", site.url)));
    assert_eq!(site.get("/export?topic=t").header("x-accel-buffering"), "no");
    site.get("").assert(200, "Most written topics");
    assert_eq!(stripped.submit("/topics/delete", "topic=t&confirm=t"), "/ops/kafka/topics?done=Deleted");
    nodes::assert_output(&server, "console --path-prefix /topics", 2, "the console has pages under this path");
}

/// Covers the pages that a crawl cannot reach, such as those of an outage.
#[test]
fn every_url_in_a_template_starts_with_the_base() {
    let attribute = Regex::new(URL_ATTRIBUTE).unwrap();
    // Only the logout page of the identity provider is outside the console.
    let allowed = Regex::new(r"^([#?]|\{\{ (\w+\.)?base \}\}|\{\{ provider_url \}\}$)").unwrap();
    let templates = milena_testkit::cache::repository().join("crates/console/templates");
    let entries = [templates.join("parts"), templates].into_iter().flat_map(|dir| dir.read_dir().unwrap());
    let mut count = 0;
    for file in entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()) {
        for found in attribute.captures_iter(&std::fs::read_to_string(&file).unwrap()) {
            assert!(allowed.is_match(&found[2]), "{}:{}", file.display(), &found[0]);
            count += 1;
        }
    }
    assert!(count > 50, "{count}");
}

#[test]
fn a_form_works_if_a_proxy_rewrites_the_host_or_else_its_error_names_the_header() {
    let server = server();
    let site = Site::standalone(&server, "--allowed-host ui.test");
    let post = |topic, host, origin| {
        let form = format!("topic={topic}&csrf={}", site.token("/topics"));
        site.request("POST", "/topics", &[("host", host), ("origin", origin)], &form)
    };
    post("a", "127.0.0.1:9081", "http://ui.test").assert(303, "");
    post("b", "ui.test", "http://ui.test:8080").assert(303, "");
    post("c", "127.0.0.1:9081", "http://other.test").assert(403, "Host header").assert(403, "add `other.test:80`");
    post("d", "other.test", "http://other.test").assert(403, "not allowed in the Host header");
    site.request("GET", "/", &[("x-forwarded-prefix", "/\\other.test")], "").assert(400, "X-Forwarded-Prefix");
}
