//! The token of a console that has credentials and no login.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::profiles::{Profiles, profile_of};
use super::*;

const LOGIN: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
                     org.apache.kafka.common.security.plain.PlainLoginModule required username=admin password=secret;";
const DENIAL: &str = "This console needs its token";

/// The token in the file that this output names. Only the file's owner may read it.
fn token_in(output: &str) -> String {
    let path = output.split_once("with the console's token is in ").expect(output).1.lines().next().unwrap();
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);

    let token = fs::read_to_string(path).unwrap().trim().split_once("/?token=").unwrap().1.to_owned();
    assert!(token.len() >= 32 && !output.contains(&token), "{output}");
    token
}

/// Exchanges the token for a cookie.
fn enter(site: &mut Site, token: &str) {
    let page = site.get(&format!("/topics?q=a&token={token}")).assert(303, "");
    assert_eq!(site.local(page.header("location")), "/topics?q=a");

    let (cookie, attributes) = page.header("set-cookie").split_once("; ").unwrap();
    assert_eq!(attributes, format!("Path=/{}; HttpOnly; SameSite=Lax", site.base.trim_start_matches('/')));
    site.cookie = cookie.to_owned();
}

/// Writes its token's file into the server's directory, because the test kills it.
fn standalone(server: &Server, arguments: &str) -> Site {
    let mut console = command(server, &format!("console --listen 127.0.0.1:0 {arguments}"));
    console.env("TMPDIR", server.dir());
    Site::spawn(console)
}

#[test]
fn a_console_with_credentials_serves_only_the_holder_of_its_token() {
    let server = access::with_sasl().start().unwrap();
    let option = config_option(&server, LOGIN);
    let mut site = standalone(&server, &format!("--path-prefix /k {option}"));
    let stranger = Site::at(&site.url);
    stranger.get("/").assert(403, DENIAL);

    let token = token_in(&site.next_line());
    enter(&mut site, &token);
    site.submit("/topics", "topic=t");
    site.submit("/produce", "topic=t&value=content");
    for path in ["/messages?topic=t", "/messages?topic=t&live=1&after=0", "/export?topic=t"] {
        site.expect(path, "content");
        for query in ["", "&token=", &format!("&token={}", &token[1..])] {
            stranger.get(&format!("{path}{query}")).assert(403, DENIAL);
        }
    }
    stranger.request("POST", "/topics", &[], &format!("topic=u&csrf={}", site.token("/topics"))).assert(403, DENIAL);

    // A browser sends the cookies of all ports of a host.
    let mut other = standalone(&server, &option);
    other.get(&format!("/?token={token}")).assert(403, DENIAL);
    let other_token = token_in(&other.next_line());
    enter(&mut other, &other_token);
    let both = format!("{}; {}", site.cookie, other.cookie);
    for mut site in [site, other] {
        site.cookie.clone_from(&both);
        site.get("/topics").assert(200, "");
    }

    standalone(&server, &format!("--no-login {option}")).expect("/messages?topic=t", "content");
}

#[test]
fn one_profile_with_credentials_puts_all_clusters_behind_the_token() {
    let server = access::with_sasl().start().unwrap();
    let profile = profile_of(&server, "SASL_PLAINTEXT");
    let profiles = Profiles::new(&[("a", &format!("{profile}\n{LOGIN}")), ("b", &profile)]);
    let mut console = profiles.console(&server, "--all-profiles");
    console.env("TMPDIR", server.dir());
    let mut site = Site::spawn(console);
    for path in ["/", "/clusters/a/topics", "/clusters/b/login"] {
        site.get(path).assert(403, DENIAL);
    }

    let token = token_in(&site.next_line());
    enter(&mut site, &token);
    site.expect("/clusters/a/topics", "No topics yet");
    assert_eq!(site.get("/clusters/b/topics").header("location"), "/clusters/b/login?next=%2Ftopics");
}

#[test]
fn a_node_keeps_the_token_of_its_console_out_of_its_log() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, LOGIN).unwrap();
    let options = || access::with_sasl().set("milena.console.client.config", file.path().to_str().unwrap());
    let (server, mut site) = Site::embedded(options());
    site.get("/topics").assert(403, DENIAL);

    wait_until("the start", || server.log().contains("ready after"));
    let token = token_in(&server.log());
    enter(&mut site, &token);
    site.expect("/topics", "No topics yet");
    assert!(!server.log().contains(&token));

    let (_server, proxied) = Site::embedded(options().set("milena.console.no.login", "true"));
    proxied.expect("/topics", "No topics yet");
}

#[test]
fn a_terminal_gets_the_url_with_the_token() {
    let server = server();
    let option = config_option(&server, "schema.registry.url=http://user:secret@127.0.0.1:1");
    // The master of a pseudoterminal is a terminal too, and gets the echo of what is written to it.
    let terminal = fs::File::options().read(true).write(true).open("/dev/ptmx").unwrap();
    let mut console = command(&server, &format!("console --listen 127.0.0.1:0 {option}"));
    let _console = process::Process::spawn(console.stdout(terminal.try_clone().unwrap())).unwrap();

    let line = BufReader::new(terminal).lines().next().unwrap().unwrap();
    let (url, token) = line.strip_prefix("milena: console at ").unwrap().split_once("/?token=").expect(&line);
    enter(&mut Site::at(url), token);
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_browser_enters_with_the_token_and_confirms_a_lockout() {
    let browser = webdriver::Browser::start();
    let server = access::with_sasl().start().unwrap();
    let mut site = standalone(&server, &config_option(&server, LOGIN));
    let token = token_in(&site.next_line());
    enter(&mut site, &token);
    let acl = "principal=User:admin&host=*&permission=allow&resource=cluster&pattern=literal&operation=all";
    site.expect(&site.submit("/acls", acl), "kafka-cluster");

    browser.open(&site, &format!("/acls?token={token}"));
    browser.wait("location.search == '' && $('.danger')");
    assert_eq!(browser.cookies_for_another_port("/acls"), json!([]));

    // A bookmark needs no token, and neither does the link of another browser.
    for link in ["/acls#main", "/~00000000-0000-0000-0000-000000000000/acls#main"] {
        browser.open(&site, link);
        browser.wait("location.hash == '#main' && $('.danger')");
    }
    browser.eval("(confirm = () => true, prompt = text => text.split('`')[1], true)").unwrap();
    browser.click(".danger");
    browser.wait_for_text("main", "No ACLs found");
    assert_eq!(browser.errors(), [Value::Null; 0]);
}
