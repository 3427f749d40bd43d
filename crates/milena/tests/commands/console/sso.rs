//! Single sign-on at the npm package `oidc-provider`.

use std::collections::BTreeMap;

use milena_testkit::server::process::Process;
use milena_testkit::tool::Tool;
use milena_testkit::{cache, ports};

use super::nginx::Nginx;
use super::site::{Page, send};
use super::webdriver::Browser;
use super::*;
use crate::audit::Log;

const SECRET: &str = "dummy secret+%:";
/// The lifetime of the tokens of the users `brief` and `carol`.
const SHORT_LIFETIME: Duration = Duration::from_secs(60);

struct Provider {
    site: Site,
    _process: Process,
}

impl Provider {
    fn start(port: u16, consoles: &[&str]) -> Self {
        let mut node = Command::new("node");
        node.arg(cache::repository().join("crates/console/fixtures/provider.js"))
            .arg(Tool::OidcProvider.find().unwrap().join("node_modules/oidc-provider/lib/index.js"));
        node.arg(port.to_string()).args(consoles.iter().map(|url| format!("{url}/login/callback")));
        let process = Process::spawn(node.stdout(Stdio::null())).unwrap();
        let site = Site::at(&format!("http://127.0.0.1:{port}"));
        wait_until("the provider", || send("GET", &format!("{}/jwks", site.url), &[], "").is_ok());
        Self { site, _process: process }
    }

    /// A broker with two SASL listeners, of which the second takes tokens.
    fn broker(&self, port: u16) -> Options {
        let protocols = "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT,SSO:SASL_PLAINTEXT";
        with_tokens(access::with_sasl().set("listener.security.protocol.map", protocols), &self.site.url, port)
    }
}

/// Adds the listener `SSO`, which takes the issuer's tokens.
pub(super) fn with_tokens(broker: Options, issuer: &str, port: u16) -> Options {
    let class = |name| format!("org.apache.kafka.common.security.oauthbearer.OAuthBearer{name}");
    broker
        .listener_on("SSO", port)
        .set("listener.name.sso.sasl.enabled.mechanisms", "OAUTHBEARER")
        .set("listener.name.sso.oauthbearer.sasl.jaas.config", &class("LoginModule required;"))
        .set("listener.name.sso.oauthbearer.sasl.server.callback.handler.class", &class("ValidatorCallbackHandler"))
        .set("sasl.oauthbearer.jwks.endpoint.url", &format!("{issuer}/jwks"))
        .set("sasl.oauthbearer.expected.issuer", issuer)
        .set("sasl.oauthbearer.expected.audience", "urn:kafka")
        .set("sasl.oauthbearer.clock.skew.seconds", "0")
        .set("connections.max.reauth.ms", "3600000")
}

/// Logs in at the provider. Returns a visitor with the cookies so far, and the path that the provider returns to.
fn authorize(console: &Site, user: &str) -> (Site, String) {
    let mut cookies = BTreeMap::new();
    let mut url = url::Url::parse(&format!("{}/login/sso", console.url)).unwrap();
    loop {
        let cookie = Vec::from_iter(cookies.iter().map(|(name, value)| format!("{name}={value}"))).join("; ");
        if url.path().ends_with("/login/callback") {
            let mut visitor = console.under("");
            visitor.cookie = cookie;
            return (visitor, url.as_str()[console.url.len()..].to_owned());
        }
        url.query_pairs_mut().append_pair("user", user);
        let page = send("GET", url.as_str(), &[("cookie", &cookie)], "").unwrap().assert(303, "");
        cookies.extend(page.cookies());
        url = url.join(page.header("location")).unwrap();
    }
}

fn try_login(console: &Site, user: &str) -> Page {
    let (visitor, callback) = authorize(console, user);
    visitor.get(&callback)
}

pub(super) fn log_in(console: &Site, user: &str) -> Site {
    let (name, value) = try_login(console, user).assert(303, "").cookies().remove(0);
    let mut visitor = console.under("");
    visitor.cookie = format!("{name}={value}");
    visitor
}

#[test]
#[ignore = "needs Chromium, nginx and oidc-provider"]
fn a_user_of_the_provider_has_their_own_rights() {
    let address = format!("127.0.0.1:{}", ports::free());
    let site = Site::at(&format!("http://{address}/kafka"));
    let nginx = Nginx::start(&site, "location /kafka/ { proxy_pass CONSOLE/; }");
    let proxied = Site::at(&format!("https://console.test:{}/kafka", nginx.https));
    let provider = Provider::start(ports::free(), &[&site.url, &proxied.url]);
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, format!("\u{feff}{SECRET}\r\n")).unwrap();
    let log = Log::new();
    let options = log
        .of(schemas::with_registry(provider.broker(ports::free())))
        .set("milena.console.listener", &address)
        .set("milena.console.path.prefix", "/kafka")
        .set("milena.console.oidc.issuer", &provider.site.url)
        .set("milena.console.oidc.client.id", "confidential")
        .set("milena.console.oidc.client.secret.file", secret.path().to_str().unwrap())
        .set("milena.console.oidc.parameters", "resource=urn:kafka");
    let mut server = options.start().unwrap();
    site.expect("/login", "single sign-on");
    let admin = log_in(&site, "admin");
    let acl = "principal=User:alice&host=*&permission=allow&resource=topic&pattern=prefixed&name=alice&operation=all";
    admin.expect(&admin.submit("/acls", acl), "User:alice");
    admin.submit("/topics", "topic=payroll");
    admin.submit("/topics", "topic=alice-old");

    let browser = Browser::start();
    browser.open(&proxied, "/topics");
    browser.click("#sso");
    browser.wait("document.activeElement.id == 'who'");
    browser.press("alice\n");
    browser.wait_for_text("tbody", "alice-old");
    browser.wait("location.pathname == '/kafka/topics' && $('tbody').rows.length == 1 && !document.cookie");
    browser.press("nalice-new\n");
    browser.wait_for_text("h1", "alice-new");
    provider.site.get("/test/disable?user=carol");
    try_login(&site, "carol").assert(401, "access_denied");
    browser.open(&proxied, "/schemas");
    browser.wait_for_text("main", "No subjects found");

    provider.site.get("/test/").assert(200, "0 revoked");
    browser.wait_for_text("aside form", "alice");
    browser.click("aside form button");
    browser.wait("$('#leave')");
    assert!(site.get("/logout/sso").header("location").starts_with(&provider.site.url));
    provider.site.expect("/test/", "1 revoked");
    browser.open(&proxied, "/topics");
    browser.wait("$('#sso')");
    browser.wait_for_text("main", "Your session has ended");
    server.stop().unwrap();
    log.assert(|line| line["resource"] == "alice-new", "via principal action", "console User:alice topic.create");
    log.assert(|line| line["action"] == "login", "via outcome", "console failure");
}

#[test]
#[ignore = "needs oidc-provider"]
fn a_login_at_the_provider_fails_with_its_cause() {
    let [issuer, broker] = [ports::free(), ports::free()];
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "security.protocol=SASL_PLAINTEXT").unwrap();
    let consoles = [
        ("public --oidc-parameter resource=urn:kafka", ""),
        ("public", ""),
        ("confidential --oidc-parameter resource=urn:other", SECRET),
        ("confidential", "wrong"),
    ];
    let consoles = consoles.map(|(client, secret)| {
        let line =
            format!("console --listen 127.0.0.1:0 --oidc-issuer http://127.0.0.1:{issuer}/ --oidc-client-id {client}");
        let mut command = command(&nodes::at(&format!("127.0.0.1:{broker}")), &line);
        command.arg("--command-config").arg(config.path()).env("MILENA_OIDC_CLIENT_SECRET", secret);
        Site::spawn(command)
    });
    let [site, opaque, foreign, unknown] = &consoles;
    site.get("/login/sso").assert(502, "openid-configuration");
    let provider = Provider::start(issuer, &consoles.each_ref().map(|site| &*site.url));
    let _server = provider.broker(broker).start().unwrap();
    log_in(site, "bob").expect("/topics", "Log out bob");
    site.post("/login", "user=admin&password=secret").assert(401, "the listener has \"OAUTHBEARER\"");
    try_login(opaque, "bob").assert(401, "not a JWT");
    try_login(foreign, "bob").assert(401, "the audience \"urn:other\"");
    try_login(unknown, "bob").assert(502, "invalid_client");

    let (visitor, callback) = authorize(site, "bob");
    let (other, other_callback) = authorize(site, "dave");
    other.get(&callback).assert(403, "another browser");
    visitor.get(&callback.replace("iss=http", "iss=https")).assert(403, "another identity provider");
    let other_code = other_callback.split(['?', '&']).find(|field| field.starts_with("code=")).unwrap();
    visitor.get(&callback.replace("code=", &format!("{other_code}&own="))).assert(401, "invalid_grant");
    visitor.get(&callback).assert(303, "");
    visitor.get(&callback).assert(401, "invalid_grant");
    provider.site.get("/test/hide-keys");
    try_login(site, "bob").assert(502, "has signed the ID token");
}

#[test]
#[ignore = "needs oidc-provider, and takes a minute"]
fn sessions_outlast_their_first_token_unless_the_provider_ends_them() {
    let address = format!("127.0.0.1:{}", ports::free());
    let site = Site::at(&format!("http://{address}"));
    let provider = Provider::start(ports::free(), &[&site.url]);
    let options = schemas::with_registry(provider.broker(ports::free()))
        .set("allow.everyone.if.no.acl.found", "true")
        .set("milena.console.listener", &address)
        .set("milena.console.oidc.issuer", &provider.site.url)
        .set("milena.console.oidc.client.id", "public")
        .set("milena.console.oidc.parameters", "resource=urn:kafka");
    let _server = options.start().unwrap();
    site.expect("/login", "single sign-on");
    let [kept, ended] = ["brief", "carol"].map(|user| log_in(&site, user));
    provider.site.get("/test/disable?user=carol");
    kept.submit("/topics", "topic=t");
    let tail = kept.expect("/messages?topic=t&live=1", "Waiting").between("data-tail=\"", "\"").remove(0);
    std::thread::sleep(SHORT_LIFETIME + Duration::from_secs(2));
    kept.submit("/produce", "topic=t&value=later");
    kept.expect(&tail, "later");
    kept.expect("/schemas", "No subjects found");
    ended.get("/topics").assert(303, "");
}

#[test]
fn invalid_flags_of_single_sign_on_are_named() {
    let address = format!("127.0.0.1:{}", ports::free());
    for (rest, expected) in [
        ("", "needs security.protocol"),
        ("/.well-known/openid-configuration", "--oidc-issuer: expected"),
        (" --oidc-parameter audience", "--oidc-parameter: expected NAME=VALUE"),
        (" --oidc-parameter state=1", "sets state itself"),
        (" --oidc-redirect-url https://console.test", "followed by /login/callback"),
        (" --oidc-client-secret-file missing", "--oidc-client-secret-file: No such file"),
    ] {
        let line = format!("console --oidc-client-id c --oidc-issuer http://{address}{rest}");
        nodes::assert_output(&nodes::at(&address), &line, 2, expected);
    }
}
