//! The scripts, the keyboard and the content security policy, in headless Chromium.

use super::webdriver::Browser;
use super::*;

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_console_works_in_chromium() {
    let browser = Browser::start();
    let (server, site) = Site::embedded(schemas::with_registry(milena()));
    watch_records_arrive(&browser, &server, &site);
    use_the_keyboard(&browser);
    reset_and_delete_a_group(&browser, &server, &site);
    cancel_and_continue_a_search(&browser, &server);
    copy_and_return_records(&browser, &server, &site);
    register_and_compare_schemas(&browser, &site);
    read_hex_dumps(&browser, &site);
    log_in_and_out(&browser);
    assert_eq!(browser.errors(), [Value::Null; 0]);

    browser
        .eval("document.body.append(Object.assign(document.createElement('script'), { text: 'window.ran = 1' }))")
        .unwrap();
    browser.wait("!window.ran");
    wait_until("the violation", || {
        browser.errors().iter().any(|error| error.to_string().contains("Content Security Policy"))
    });
}

fn watch_records_arrive(browser: &Browser, server: &Server, site: &Site) {
    browser.open(site, "/");
    browser.wait_for_text("main", "No topics yet");
    run(server, "topic create hello");
    browser.wait("$('#findings .badge') && $('.chart .line').getAttribute('d') && $('[aria-label=\"Tail hello\"]')");
    browser.click("[aria-label='Tail hello']");
    browser.wait_for_text("main", "Waiting for records");
    for value in ["first", MARKUP] {
        produce_json(server, "hello", [json!({ "key": MARKUP, "value": value, "headers": { MARKUP: MARKUP } })]);
        browser.wait_for_text("#records td:last-child", value);
    }
    browser.wait("$('#records').rows.length == 2 && !$('#markup')");
    browser.call(
        "goog/cdp/execute",
        &json!({ "cmd": "Emulation.setTimezoneOverride", "params": { "timezoneId": "Asia/Tokyo" } }),
    );
    browser.click("#local-time");
    browser.wait("Date.parse($('time').innerText.replace(' ', 'T') + '+09:00') == $('time').dataset.ms");
    browser.click("#records td:last-child");
    browser.wait_for_text("#value", MARKUP);
    browser.wait("$('#crc').innerText.includes(': valid') && !$('#markup')");
}

fn use_the_keyboard(browser: &Browser) {
    browser.press("gt");
    browser.wait("location.pathname == '/topics'");
    // A rejected form keeps its input.
    browser.press("nhello\n");
    browser.wait_for_text("#create .alert", "TOPIC_ALREADY_EXISTS");
    browser.press("2\t3\n");
    browser.wait_for_text("tbody", "hello2-2");
    browser.press("n");
    browser.wait("document.activeElement.name == 'value'");
    browser.press("hi\t\t\t\n");
    browser.wait_for_text(".alert", "at offset 0");
    browser.wait("document.activeElement.name == 'value' && document.activeElement.value == 'hi'");
    browser.press("\x1bgt");
    browser.wait("location.pathname == '/topics'");
    browser.press("/o2");
    browser.wait("location.search == '?q=o2' && $('tbody').rows.length == 1");
    let background = "getComputedStyle(document.body).backgroundColor";
    let before = browser.eval(background).unwrap();
    browser.press("\x1btj\n");
    browser.wait_for_text("#records", "hi");
    assert_ne!(browser.eval(background).unwrap(), before, "the theme outlasts the page");
}

fn reset_and_delete_a_group(browser: &Browser, server: &Server, site: &Site) {
    run(server, &format!("group reset {MARKUP} --topic hello --to-latest --execute"));
    browser.open(site, "/groups");
    browser.wait_for_text("tbody", MARKUP);
    browser.press("j\n");
    browser.wait_for_text("h1", MARKUP);
    browser.click("header .primary");
    browser.click("[name=to]");
    browser.press("-2\n");
    browser.wait_for_text("tbody", "replays 2");
    browser.click(".primary");
    browser.wait("location.pathname == '/group' && $('tbody b').innerText == '2'");
    browser.click("header .danger");
    browser.call("alert/accept", &json!({}));
    browser.wait_for_text("main", "No groups found");
}

/// Two records make the search wait for a slow registry, so it reaches its time limit twice.
fn cancel_and_continue_a_search(browser: &Browser, server: &Server) {
    let value = |offset| match offset {
        0 => "needle",
        700 => "\0\0\0\0\x08.",
        900 => "\0\0\0\0\x09.",
        _ => "hay",
    };
    run(server, "topic create stack");
    produce_json(server, "stack", (0..1000).map(|offset| json!({ "value": value(offset) })));
    let site = Site::standalone(server, &registry_option(server, Duration::from_millis(600)));
    let stall =
        "if (location.hash == '#stall') fetch = (_, { signal }) => new Promise((_, fail) => signal.onabort = fail)";
    browser.call(
        "goog/cdp/execute",
        &json!({ "cmd": "Page.addScriptToEvaluateOnNewDocument", "params": { "source": stall } }),
    );
    browser.open(&site, "/messages?topic=stack&value=needle#stall");
    browser.wait("$('progress').position > 0 && $('progress').position < 1");
    browser.click("#cancel");
    browser.wait_for_text("#status", "Cancelled");
    browser.click("#next");
    browser.wait_for_text("#records", "needle");
    browser.wait("$('progress').position == 1 && $('#scan').hidden && $('#next').hidden");
}

fn copy_and_return_records(browser: &Browser, server: &Server, site: &Site) {
    run(server, "topic create dlq -p 1");
    produce_json(server, "dlq", copies::awkward_records());
    let originals = copies::contents(server, "dlq");
    for offset in 0..originals.len() {
        browser.open(site, &format!("/produce?topic=dlq&copy=0:{offset}"));
        browser.click("[data-result] .primary");
        browser.wait_for_text("#result", &format!("at offset {}", originals.len() + offset));
    }
    assert!(copies::contents(server, "dlq")[originals.len()..] == originals);

    let phone = json!({ "width": 400, "height": 800, "deviceScaleFactor": 1, "mobile": false });
    browser.call("goog/cdp/execute", &json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": phone }));
    for path in ["/messages?topic=dlq", "/record?topic=dlq&partition=0&offset=0", "/dead-letters?topic=dlq&to=hello"] {
        browser.open(site, path);
        let boxes =
            "[...document.querySelectorAll('.payload code, .record pre')].map(it => it.getBoundingClientRect())";
        browser.wait(&format!("{boxes}.length > 0 && {boxes}.every(it => it.width > 0 && it.right <= 400)"));
    }
    browser.click("[name=record]");
    browser.click("[data-result] .primary");
    browser.wait_for_text("#result", "13 returned, 0 failed");
    browser.call("goog/cdp/execute", &json!({ "cmd": "Emulation.clearDeviceMetricsOverride", "params": {} }));
}

fn register_and_compare_schemas(browser: &Browser, site: &Site) {
    browser.open(site, "/schemas");
    browser.press("n");
    browser.wait("document.activeElement.name == 'name'");
    browser.press("s\t\t\t\"int\"\t\t\n");
    browser.wait_for_text(".alert.ok", "compatible");
    browser.click(".primary");
    browser.wait_for_text("#schema", "int");
    site.submit("/schemas/register", "subject=s&type=AVRO&schema=%22long%22");
    browser.open(site, "/schemas/compare?subject=s");
    browser.wait_for_text("[data-sign='+']", "long");
    browser.eval("$('[name=old]').focus()").unwrap();
    browser.press("v");
    browser.wait_for_text("main", "The two versions are equal");
}

fn log_in_and_out(browser: &Browser) {
    let (_server, site) = Site::embedded(access::with_sasl());
    // Whoever has made the link knows its path.
    let known = "/~00000000-0000-0000-0000-000000000000/acls";
    browser.open(&site, known);
    browser.wait("$('[name=user]')");
    browser.click("[name=user]");
    browser.press("admin\tsecret\n");
    browser.wait_for_text("main", "No ACLs found");
    assert_eq!(["/acls", known].map(|path| browser.cookies_for_another_port(path)), [json!([]), json!([])]);

    for link in ["/acls", known] {
        browser.open(&site, link);
        browser.wait_for_text("main", "No ACLs found");
    }
    browser.click("[action$='/logout'] button");
    browser.wait("location.pathname.endsWith('/login')");
}

fn read_hex_dumps(browser: &Browser, site: &Site) {
    let bytes = "ff".repeat(32);
    site.submit("/topics", "topic=binary");
    site.submit("/produce", &format!("topic=binary&key={bytes}&key_format=hex&headers=%22h%22%3D0x{bytes}"));
    browser.open(site, "/record?topic=binary&partition=0&offset=0");
    for dump in ["$('#key pre')", "$('.headers pre')"] {
        let lines = format!("{dump}.clientHeight / parseFloat(getComputedStyle({dump}).lineHeight)");
        browser.wait(&format!("{dump}.innerText.includes('000010') && {lines} < 3.5"));
        browser.wait(&format!("{dump}.scrollWidth == {dump}.clientWidth"));
    }
}
