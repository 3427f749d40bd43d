//! Logins, ACLs, the read-only mode, and the checks against other sites.

use super::*;

/// A broker whose only client listener needs SASL. Its own identity is the super user `admin`.
pub(super) fn with_sasl() -> Options {
    let module = |name| format!("org.apache.kafka.common.security.{name}LoginModule required");
    let plain = format!("{} username=admin password=secret user_admin=secret;", module("plain.Plain"));
    milena()
        .set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT")
        .set("inter.broker.listener.name", "PLAINTEXT")
        .set("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .set("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .set("listener.name.plaintext.plain.sasl.jaas.config", &plain)
        .set("listener.name.plaintext.scram-sha-256.sasl.jaas.config", &format!("{};", module("scram.Scram")))
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:admin;User:ANONYMOUS")
}

#[test]
fn a_visitor_has_the_rights_of_the_logged_in_user() {
    let (server, site) = Site::embedded(with_sasl());
    assert_eq!(site.get("/export?topic=t").header("location"), "/login?next=%2Fexport%3Ftopic%3Dt");
    site.post("/login", "user=admin&password=wrong").assert(401, "Authentication failed");
    site.request("POST", "/login", &[], "user=admin&password=secret").assert(403, "another site");
    let (admin, password) = (site.log_in("admin", "secret"), r#"a" username="admin\101;"#);
    admin.submit("/users", &format!("user=bob&mechanism=SCRAM-SHA-256&password={}", site::encode(password)));
    for name in ["listed", "private"] {
        admin.submit("/topics", &format!("topic={name}"));
        admin.submit("/produce", &format!("topic={name}&value=content"));
    }
    let acl = "principal=User:bob&host=*&permission=allow&resource=topic&pattern=literal&name=listed&operation";
    admin.expect(&admin.submit("/acls", &format!("{acl}=describe")), "User:bob allow describe topic listed literal *");
    admin.expect("/", "Bytes per second broker 1").assert(200, "private");

    let bob = site.log_in("bob", password);
    let overview = bob.expect("/", "listed").text();
    assert!(!overview.contains("private") && !overview.contains("Bytes per second"), "{overview}");
    assert!(overview.contains("Controller quorum This needs the Describe permission on the cluster"), "{overview}");
    bob.expect("/broker?id=1", "CLUSTER_AUTHORIZATION_FAILED");
    bob.expect("/doctor", "without the Describe permission on the cluster");
    bob.expect("/partition?topic=listed&partition=0", "00000000000000000000.log active 1 75 B");
    for path in
        ["/partition?topic=private", "/messages?topic=listed", "/export?topic=listed", "/record?topic=listed", "/acls?"]
    {
        bob.get(&format!("{path}&partition=0&offset=0")).assert(403, "AUTHORIZATION_FAILED");
    }
    bob.post("/topics/empty", "topic=listed&confirm=listed").assert(403, "AUTHORIZATION_FAILED");
    bob.post("/topics/delete", "topic=listed&confirm=listed").assert(403, "AUTHORIZATION_FAILED");
    admin
        .request("POST", "/topics", &[], &format!("topic=x&csrf={}", bob.token("/topics")))
        .assert(403, "another site");
    admin.submit("/acls", &format!("{acl}=read"));
    bob.expect("/messages?topic=listed", "content");
    admin.submit("/acls/delete", &format!("{acl}=read"));
    wait_until("the denial", || bob.get("/messages?topic=listed").status == 403);
    bob.submit("/logout", "");
    bob.get("/topics").assert(303, "");

    let read_only = Site::standalone(
        &server,
        &format!("--read-only {}", config_option(&server, "security.protocol=SASL_PLAINTEXT")),
    );
    let admin = read_only.log_in("admin", "secret");
    assert!(!admin.expect("/messages?topic=private", "content").text().contains("Delete"));
    admin.post("/topics/delete", "topic=listed&confirm=listed").assert(403, "This console is read-only");
}

#[test]
fn a_user_without_acls_is_told_why_each_page_is_empty() {
    let (_server, site) = Site::embedded(schemas::with_registry(with_sasl()));
    let admin = site.log_in("admin", "secret");
    admin.expect("/topics", "No topics yet");
    admin.submit("/topics", "topic=private");
    admin.expect(&admin.submit("/users", "user=bob&mechanism=SCRAM-SHA-256&password=b"), "bob");

    let bob = site.log_in("bob", "b");
    let note = "give User:bob the Describe permission";
    for path in ["/", "/topics", "/topics?q=private", "/groups", "/schemas", "/transactions"] {
        assert!(!bob.expect(path, note).text().contains("No topics yet"), "{path}");
    }
    for path in ["/reassignments", "/mirrors", "/users", "/acls", "/quotas"] {
        bob.get(path).assert(403, "Not allowed");
    }

    bob.expect("/doctor", "that your ACLs let you see");
    bob.expect("/rebalance", "AUTHORIZATION_FAILED");

    // This permission lists all groups, but no topic.
    let resource = "resource=cluster&pattern=literal&name=kafka-cluster";
    admin.submit("/acls", &format!("principal=User:bob&host=*&permission=allow&{resource}&operation=describe"));
    bob.expect("/", "Controller quorum epoch").assert(200, note);
    assert!(!bob.expect("/groups", "No groups found").text().contains(note));
}

#[test]
fn other_sites_can_neither_read_nor_post() {
    let server = server();
    nodes::assert_output(&server, "console --login", 2, "--login needs");
    let site = Site::standalone(&server, "--allowed-host console.test");
    site.request("GET", "/topics", &[("host", "other.test")], "").assert(403, "not allowed");
    let page = site.request("GET", "/topics", &[("host", "console.test:80")], "").assert(200, "No topics yet");
    assert!(page.header("content-security-policy").starts_with("default-src 'none'; script-src 'self';"));
    let form = format!("topic=t&csrf={}", site.token("/topics"));
    site.request("POST", "/topics", &[], "topic=t").assert(403, "another site");
    for header in [("origin", "http://other.test"), ("origin", "null"), ("sec-fetch-site", "same-site")] {
        site.request("POST", "/topics", &[header], &form).assert(403, "another site");
    }
    site.request("POST", "/topics", &[("origin", &site.url)], &form).assert(303, "");
    site.get(&format!("/topics/delete?{form}&confirm=t")).assert(404, "no such page");
}

/// Runs `milena user` as the super user, and waits until the broker lists `expected`. Returns the output.
fn change_user(server: &Server, arguments: &str, expected: &str) -> String {
    let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required username=admin password=secret;";
    let settings = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={jaas}");
    let admin = config_option(server, &settings);
    let (code, printed) = nodes::outcome(server, &format!("user {arguments} {admin}"));
    assert_eq!(code, 0, "{printed}");
    nodes::await_output(server, &format!("user list {admin}"), 0, expected);
    printed
}

fn accepts(site: &Site, user: &str, password: &str) -> bool {
    site.post("/login", &format!("user={user}&password={password}")).status == 303
}

#[test]
fn a_new_password_replaces_the_old_one_for_every_mechanism_unless_the_command_names_one() {
    // The listener has only SCRAM-SHA-256.
    let (server, site) = Site::embedded(with_sasl());
    let file = server.dir().join("password");
    let set = |password: &str, options: &str, expected| {
        std::fs::write(&file, password).unwrap();
        change_user(&server, &format!("set bob --password-file {} {options}", file.display()), expected)
    };
    set("first", "--mechanism SCRAM-SHA-256 --iterations 5000", "5000");
    let admin = site.log_in("admin", "secret");
    admin.submit("/users", "user=bob&mechanism=SCRAM-SHA-512&password=second");
    wait_until("the console's password", || accepts(&site, "bob", "second"));
    assert!(!accepts(&site, "bob", "first"));
    let printed = set("third", "--mechanism SCRAM-SHA-512 --iterations 6000", "6000");
    assert!(printed.contains("the SCRAM-SHA-256 credential of user bob stays valid"), "{printed}");
    assert!(accepts(&site, "bob", "second"));
    admin.expect("/users", "bob SCRAM-SHA-256 5000");
}

#[test]
fn a_session_ends_when_its_user_is_deleted_or_gets_another_password() {
    let (server, site) = Site::embedded(with_sasl().set("allow.everyone.if.no.acl.found", "true"));
    let admin = site.log_in("admin", "secret");
    admin.submit("/topics", "topic=t");
    admin.submit("/produce", "topic=t&value=content");
    let tail = "/messages?topic=t&live=1&after=0";
    let visitors = ["bob", "carol"].map(|user| {
        admin.expect(&admin.submit("/users", &format!("user={user}&mechanism=SCRAM-SHA-256&password=old")), user);
        let visitor = site.log_in(user, "old");
        visitor.expect(tail, "content");
        visitor
    });
    change_user(&server, "delete bob", "carol");
    admin.submit("/users", "user=carol&mechanism=SCRAM-SHA-256&password=new");
    for visitor in visitors {
        wait_until("the end of the session", || visitor.get(tail).status == 303);
        assert!(visitor.get("/topics").header("location").starts_with("/login"));
    }
    admin.get(tail).assert(200, "content");
}

#[test]
fn forms_trim_names_but_neither_passwords_nor_records() {
    let (_server, site) = Site::embedded(with_sasl());
    let admin = site.log_in("+admin+", "secret");
    let acl = "permission=deny&operation=write&resource=topic&pattern=literal";
    for (path, shared, pasted, stored) in [
        ("/acls", acl, "principal=+User:+bob%C2%A0&host=*%09&name=%E2%80%8Bt+", "principal=User:bob&host=*&name=t"),
        (
            "/quotas",
            "key=producer_byte_rate",
            "user=bob+&client-id=+%E2%80%AAapp%E2%81%A9&value=+9",
            "user=bob&client-id=app",
        ),
        ("/users", "mechanism=SCRAM-SHA-256", "user=bob%0A&password=+p+", "user=bob"),
    ] {
        let list = admin.expect(&admin.submit(path, &format!("{shared}&{pasted}")), "bob");
        for (name, value) in form_urlencoded::parse(stored.as_bytes()) {
            assert_eq!(list.between(&format!(r#""hidden" name="{name}" value=""#), "\""), [value], "{path}");
        }
    }
    assert_eq!(["+p+", "p"].map(|password| accepts(&site, "bob", password)), [true, false]);
    admin.post("/users/delete", "mechanism=SCRAM-SHA-256&user=bob+").assert(400, "RESOURCE_NOT_FOUND");
    admin.submit("/topics", "topic=+t+&partitions=+");
    admin.submit("/produce", "topic=t&value=+v+");
    assert_eq!(admin.get("/record?topic=t&partition=0&offset=0&raw=value").body, " v ");
    admin.submit("/topics/delete", "topic=t&confirm=t+");
}

#[test]
fn a_renewed_authority_needs_no_restart_and_an_unknown_one_is_no_wrong_password() {
    let dir = tempfile::tempdir().unwrap();
    let [key, trusted] = ["key.pem", "ca.crt"].map(|name| dir.path().join(name).display().to_string());
    let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    std::fs::write(&key, [own.signing_key.serialize_pem(), own.cert.pem()].concat()).unwrap();
    std::fs::write(&trusted, other.cert.pem()).unwrap();
    let [port, registry] = [(); 2].map(|()| milena_testkit::ports::free());
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required user_admin=secret;";
    let options = milena()
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,WEB:SASL_SSL")
        .listener_on("WEB", port)
        .set("listener.name.web.sasl.enabled.mechanisms", "PLAIN")
        .set("listener.name.web.plain.sasl.jaas.config", users)
        .set("ssl.keystore.type", "PEM")
        .set("ssl.keystore.location", &key)
        .set("milena.registry.listener", &format!("https://127.0.0.1:{registry}"));
    let server = options.start().unwrap();
    let of_registry = format!("{trusted}.registry");
    std::fs::copy(&trusted, &of_registry).unwrap();
    let properties = format!(
        "security.protocol=SASL_SSL\nssl.truststore.location={trusted}\nbasic.auth.credentials.source=SASL_INHERIT\n\
         schema.registry.url=https://127.0.0.1:{registry}\nschema.registry.ssl.truststore.location={of_registry}"
    );
    let site = Site::standalone(&server, &format!("-b 127.0.0.1:{port} {}", config_option(&server, &properties)));
    site.post("/login", "user=admin&password=secret").assert(502, "TLS handshake failed");
    std::fs::write(&trusted, own.cert.pem()).unwrap();
    let admin = site.log_in("admin", "secret");
    assert!(admin.get("/schemas").text().contains("invalid peer certificate"));
    std::fs::write(&of_registry, own.cert.pem()).unwrap();
    admin.expect("/schemas", "No subjects found");
}

#[test]
fn an_acl_that_never_matches_has_a_warning() {
    let (_server, site) = Site::embedded(with_sasl());
    let admin = site.log_in("admin", "secret");
    for (name, has_warning) in [("orders", false), ("orders-*", true)] {
        let acl = format!(
            "principal=User:a&host=*&permission=allow&resource=topic&pattern=literal&operation=read&name={name}"
        );
        assert_eq!(admin.expect(&admin.submit("/acls", &acl), name).body.contains("alert warning"), has_warning);
    }
}

#[test]
fn a_change_that_locks_its_user_out_needs_a_typed_confirmation() {
    let (_server, site) = Site::embedded(with_sasl());
    let admin = site.log_in("admin", "secret");
    let user = "user=ops&mechanism=SCRAM-SHA-256";
    let acl = "principal=User:ops&host=*&resource=cluster&pattern=literal&operation=all&permission";
    admin.expect(&admin.submit("/users", &format!("{user}&password=p")), "ops");
    admin.expect(&admin.submit("/acls", &format!("{acl}=allow")), "User:ops");

    let ops = site.log_in("ops", "p");
    ops.post("/users/delete", user).assert(428, "your own login");
    ops.post("/users/delete", &format!("{user}&confirm=yes")).assert(428, "Type `lock out`");
    ops.post("/acls/delete", &format!("{acl}=allow")).assert(428, "your own permission");
    ops.post("/acls", &format!("{acl}=deny")).assert(428, "your own permission");

    ops.submit("/users/delete", &format!("{user}&confirm=lock+out"));
    admin.expect("/users", "No SCRAM users");
}
