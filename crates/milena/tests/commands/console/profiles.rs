//! One console for the clusters of several profiles.

use std::net::TcpListener;

use tempfile::TempDir;

use super::*;

/// A config directory.
pub(super) struct Profiles(TempDir);

impl Profiles {
    pub(super) fn new(profiles: &[(&str, &str)]) -> Self {
        let home = TempDir::new().unwrap();
        let directory = home.path().join("milena/profiles");
        std::fs::create_dir_all(&directory).unwrap();
        for (name, text) in profiles {
            std::fs::write(directory.join(format!("{name}.properties")), text).unwrap();
        }
        Self(home)
    }

    /// `server` is the cluster of the environment.
    pub(super) fn console(&self, server: &Server, arguments: &str) -> Command {
        let mut command = command(server, &format!("console --listen 127.0.0.1:0 {arguments}"));
        command.env("XDG_CONFIG_HOME", self.0.path());
        command
    }
}

pub(super) fn profile_of(server: &Server, protocol: &str) -> String {
    format!("bootstrap.servers={}\nsecurity.protocol={protocol}", server.addr())
}

#[test]
fn a_page_acts_on_the_cluster_in_its_url_while_others_are_down() {
    let first = proxy::with_all_pages().start().unwrap();
    let mut second = server();
    second.stop().unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let profiles = Profiles::new(&[
        ("a", &profile_of(&first, "PLAINTEXT")),
        ("aü", &profile_of(&second, "PLAINTEXT")),
        ("silent", &format!("bootstrap.servers={}", silent.local_addr().unwrap())),
    ]);
    let site = Site::spawn(profiles.console(&first, "--all-profiles --path-prefix /k"));
    let links = ["/k/clusters/a/", "/k/clusters/a%C3%BC/", "/k/clusters/silent/"];
    assert_eq!(site.get("/").assert(200, "a aü silent").between("<a href=\"", "\""), links);
    let [one, other, hanging] = ["a", "a%C3%BC", "silent"].map(|name| site.under(&format!("/clusters/{name}")));
    let waiting = std::thread::spawn(move || hanging.get("/"));
    let connection = silent.accept().unwrap();
    other.get("/").assert(502, "aü is unavailable");
    proxy::populate(&first, &one);
    proxy::crawl(&one, &links);
    drop((silent, connection));
    waiting.join().unwrap().assert(502, "silent is unavailable");

    second.start().unwrap();
    other.expect("/topics", "No topics yet").assert(200, "Topics · aü · Milena");
    let form = format!("topic=misplaced&csrf={}", one.token("/topics"));
    other.request("POST", "/topics", &[], &form).assert(403, "another site");
    site.request("POST", "/topics", &[], &form).assert(404, "none of these clusters");
    other.submit("/topics", "topic=placed");
    nodes::await_output(&second, "topic list", 0, "placed");
    assert!(!run(&first, "topic list").contains("placed"));
}

#[test]
fn only_the_profiles_that_the_command_line_selects_are_served() {
    let server = server();
    let profile = profile_of(&server, "PLAINTEXT");
    let profiles = Profiles::new(&[("dev", &profile), ("private", &profile), ("incomplete", "client.id=a")]);
    for arguments in ["", "--profile dev", "--profiles dev"] {
        let page = Site::spawn(profiles.console(&server, arguments)).get("/clusters/private/topics").assert(404, "");
        assert!(!page.body.contains("private"), "{page:?}");
    }
    Site::spawn(profiles.console(&server, "--all-profiles")).get("/").assert(200, "cluster. dev private");
    for (arguments, code, text) in [
        ("--profiles dev,missing", 4, "there is no profile missing"),
        ("--profiles incomplete", 2, "has no bootstrap.servers"),
        ("--profiles dev {at}", 2, "cannot be used with"),
        ("--all-profiles --login", 2, "continuing without dev: --login needs"),
    ] {
        let output = finish(profiles.console(&server, arguments).spawn().unwrap());
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
    }
}

#[test]
fn each_cluster_has_its_own_logins() {
    let server = access::with_sasl().start().unwrap();
    let profile = profile_of(&server, "SASL_PLAINTEXT");
    let profiles = Profiles::new(&[("a", &profile), ("b", &profile)]);
    let site = Site::spawn(profiles.console(&server, "--profiles a,b"));
    let first = site.under("/clusters/a").log_in("admin", "secret");
    let mut stranger = site.under("/clusters/b");
    stranger.cookie.clone_from(&first.cookie);
    assert_eq!(stranger.get("/topics").header("location"), "/clusters/b/login?next=%2Ftopics");
    stranger.get("/login").assert(200, "Cluster b");
    stranger.log_in("admin", "secret").submit("/logout", "");
    first.get("/topics").assert(200, "Log out admin");
}
