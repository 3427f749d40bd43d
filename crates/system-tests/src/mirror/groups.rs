//! Consumers move from Kafka to the target, and neither repeat nor skip a record.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use milena_testkit::{parallel, ports};

use super::lab::Lab;
use super::programs::Library::{self, FranzGo, Java, Librdkafka};
use super::programs::{expect_lines, java};
use super::site::Site;
use crate::compat::program::Program;
use crate::kerberos::names::WITH_HOSTS;

/// A library and its group protocol.
type Reader = (Library, &'static str);

const MEMBERS: [Reader; 4] = [(Java, "classic"), (Java, "consumer"), (Librdkafka, "classic"), (Librdkafka, "consumer")];
/// The committed records of `orders`. The last two are written after the promotion.
const RECORDS: [(i64, &str); 7] = [(0, "a"), (1, "b"), (2, "c"), (5, "d"), (6, "e"), (7, "f"), (8, "g")];

fn group((library, protocol): Reader) -> String {
    format!("{library:?}-{protocol}").to_lowercase()
}

/// Starts Kafka with the records before the promotion. A restart raises the leader epoch that the clients remember.
fn start_source(lab: &Lab, options: Options) -> Result<(Server, Site<'_>)> {
    let (mut server, source) = lab.start(options)?;
    let orders = source.create("orders", "")?;
    orders.write("a")?;
    server.stop()?;
    server.start()?;
    orders.write("b c")?;
    orders.begin("aborted")?.end(false)?;
    orders.write("d e")?;
    Ok((server, source))
}

/// The consumer groups move before the promotion. The source's older offsets must not rewind them.
pub(super) fn move_by_restart(lab: &Lab) -> Result<()> {
    let (_source, source) = start_source(lab, lab.kafka("source")?)?;
    let (_target, target) = lab.start(lab.milena("target"))?;
    let read = |site, expected| {
        let readers = MEMBERS.into_iter().chain([(FranzGo, "classic"), (FranzGo, "consumer")]);
        let run = |reader @ (library, protocol): Reader| library.expect(site, &group(reader), protocol, expected);
        crate::expect_all(parallel::map(3, readers, run))
    };
    target.mirror(source.addr)?;
    read(source, &RECORDS[..2])?;
    target.await_complete()?;

    read(target, &RECORDS[2..4])?;
    target.run("mirror promote old --execute")?;
    target.log("orders").write("f g")?;
    read(target, &RECORDS[4..])
}

/// A share group without lag moves exactly. One with lag skips no record, and repeats at most its last acknowledged
/// batch, because the start offset that the source stores trails that acknowledgement.
pub(super) fn move_share_groups(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(lab.kafka("source")?)?;
    let (_target, target) = lab.start(lab.milena("target"))?;
    for name in ["drained", "lagging"] {
        let jobs = source.create(name, "")?;
        source.run(&format!("group reset {name} --share --topic {name} --to 0 --execute"))?;
        for batch in ["a b", "c d"] {
            jobs.write(batch)?;
            expect_shared(source, name, &[batch])?;
        }
    }
    source.log("lagging").write("e f")?;

    target.mirror(source.addr)?;
    target.await_complete()?;
    target.run("mirror promote old --execute")?;

    target.log("drained").write("g h")?;
    expect_shared(target, "drained", &["g h"])?;
    target.log("lagging").write("g h")?;
    expect_shared(target, "lagging", &["e f g h", "c d e f g h"])
}

/// Drains a topic with Kafka's share consumer, in the group of the same name. It must get one of these sequences of
/// records. A new group would start at the log end.
fn expect_shared(site: Site<'_>, name: &str, allowed: &[&str]) -> Result<()> {
    let mut java = java("org.apache.kafka.tools.consumer.ConsoleShareConsumer")?;
    java.args(["--topic", name, "--group", name, "--bootstrap-server", &site.addr.to_string()]);
    let mut consumer = Program::start(name, &mut java, &site.lab.dir)?;

    let first = consumer.wait_for("a record", |line| Some(line.to_owned()))?;
    let describe = || site.run(&format!("group describe {name}"));
    poll("the acknowledgements", describe, |text| text.contains(" 0 records behind"))?;

    let read = [vec![first], consumer.stop()?].concat().join(" ");
    ensure!(allowed.contains(&read.as_str()), "{name} has read `{read}` instead of one of {allowed:?}");
    Ok(())
}

/// The clients keep running while their bootstrap name moves to another loopback address. Each also has an idempotent
/// producer. Those without a group keep their positions, which have leader epochs of the source.
pub(super) fn move_by_name(lab: &Lab) -> Result<()> {
    let port = ports::free();
    let on_host = |options: Options, host: u8| {
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,NAMED:PLAINTEXT";
        options
            .host([127, 0, 0, host].into())
            .listener_on("NAMED", port)
            .set("listener.security.protocol.map", protocols)
    };
    let (mut kafka, source) = start_source(lab, on_host(lab.kafka("source")?, 2))?;
    let (_target, target) = lab.start(on_host(lab.milena("target"), 3))?;
    let hosts = lab.write("hosts", "127.0.0.2 kafka.test\n127.0.0.1 localhost\n")?;
    lab.write("nsswitch.conf", "hosts: files\npasswd: files\n")?;
    let mut readers = Vec::new();
    for reader @ (library, protocol) in MEMBERS.into_iter().chain([(Java, "none"), (Librdkafka, "none")]) {
        let name = group(reader);
        source.create(&name, "")?;
        let program = library.reader()?;
        let mut command = Command::new("unshare");
        command
            .args(["-Urm", "sh", "-c", WITH_HOSTS])
            .arg(&lab.dir)
            .arg(program.get_program())
            .args(program.get_args());
        command.args([&format!("kafka.test:{port}"), "orders", &name, protocol, &RECORDS.len().to_string(), &name]);
        readers.push((Program::start(&name, &mut command, &lab.dir)?, name));
    }
    readers.iter_mut().try_for_each(|(reader, name)| expect_lines(reader, name, &RECORDS[..5]))?;
    target.mirror(source.addr)?;
    target.await_complete()?;
    target.run("mirror promote old --execute")?;

    // The clients have this file mounted, so it cannot be replaced.
    File::options().write(true).open(hosts)?.write_all_at(b"127.0.0.3", 0)?;
    // librdkafka bootstraps again only at the moment that it loses its last broker, and a Metadata response that it
    // handles just then cancels that. A clean stop causes such responses.
    kafka.kill()?;
    // A member can fetch before it has joined again, but cannot commit those records.
    for name in MEMBERS.map(group) {
        poll("the member", || target.run(&format!("group describe {name}")), |text| text.contains("Stable, 1 member"))?;
    }
    target.log("orders").write("f g")?;
    let finish = |(mut reader, name): (Program, String)| {
        expect_lines(&mut reader, &name, &RECORDS[5..])?;
        target.expect_values(&name, "a b c d e f g")
    };
    crate::expect_all(parallel::map(readers.len(), readers.into_iter(), finish))
}
