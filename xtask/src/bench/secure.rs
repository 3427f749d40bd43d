//! `cargo xtask bench --secure`: the cells with TLS, SCRAM, ACLs and a quota.

use anyhow::{Context, Result, ensure};
use milena_system_tests::security::connection::Connection;
use milena_system_tests::security::fixtures::Fixtures;
use milena_system_tests::security::sasl::{SCRAM_512, login};
use milena_testkit::cache;
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::{Args, compare_command, kbench, run_comparison, server_options};

/// The prefix of the cells' names, which also names their file in `bench/`, and the listener that they use.
const GROUPS: [(&str, &str); 2] = [("tls", "TEST"), ("acl", "PLAINTEXT")];
const ACLS: usize = 10_000;

pub(super) fn run(args: &Args) -> Result<()> {
    let named: Vec<_> = args.cells.iter().flat_map(|cells| cells.split(',')).collect();
    for cell in &named {
        ensure!(GROUPS.iter().any(|(prefix, _)| cell.starts_with(prefix)), "{cell} is not a cell of --secure");
    }
    let (kbench, fixtures) = (kbench(args)?, Fixtures::create()?);
    let root = args.dir.as_deref().map_or(Ok(fixtures.dir().to_owned()), std::path::absolute)?;
    let mut servers = Vec::new();
    for name in args.servers.split(',') {
        servers.push((name, start(server_options(args, name, &root.join(name))?, &fixtures)?));
    }
    for (prefix, listener) in GROUPS {
        let cells: Vec<_> = named.iter().copied().filter(|cell| cell.starts_with(prefix)).collect();
        if cells.is_empty() && !named.is_empty() {
            continue;
        }
        // The cells name `ca.crt` in this folder.
        let mut compare = compare_command(args, &kbench)?;
        compare.current_dir(fixtures.dir()).args(["--only", &cells.join(",")]);
        compare.arg("--cells").arg(cache::repository().join(format!("bench/cells-{prefix}.toml")));
        for (name, server) in &servers {
            let pid = server.pid().context("the server is running")?;
            compare.arg("--server").arg(format!("{name}={},{pid}", server.listener(listener)?));
        }
        run_comparison(&mut compare)?;
    }
    Ok(())
}

/// Starts a server on which `bench` and the anonymous user may use kbench's topics, among many other ACLs.
fn start(options: Options, fixtures: &Fixtures) -> Result<Server> {
    let options = options.listener("SASL").listener("TEST");
    let server = fixtures.configure(options, "authorizer node sasl-ssl pem", &["admin".to_owned()])?.start()?;
    let log_in = |login| Connection::open(server.listener("SASL")?)?.logged_in(login);
    let (admin, user) = (login("PLAIN", "admin"), login(SCRAM_512, "bench"));
    let mut admin = wait_for("the SASL listener", || log_in(&admin))?;
    // The other ACLs are literal and prefixed ones of 100 users, on names that sort before and after kbench's.
    let other = |number: usize| {
        let (name, pattern) = (["billing", "orders"][number % 2], ["", ".."][number / 2 % 2]);
        format!("+Write Topic {name}-{number}{pattern} User:team-{}@*", number % 100)
    };
    let own = ["bench", "ANONYMOUS"].map(|user| format!("+All Topic kbench-.. User:{user}@*"));
    let rules: Vec<_> = (own.len()..ACLS).map(other).chain(own).collect();
    rules.chunks(1000).try_for_each(|rules| admin.grant("admin", rules))?;
    admin.set_quotas(&json!({"user=ANONYMOUS": {"producer_byte_rate": 1e12}}))?;
    admin.add_scram_user(&user)?;
    wait_for("the broker to apply the changes", || log_in(&user))?;
    Ok(server)
}
