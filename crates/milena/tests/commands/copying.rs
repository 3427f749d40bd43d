//! `milena topic copy`, `dump` and `load`. The simulator kills a copy at each request.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use milena::testing::Broker;
use milena_client::partition_of_key;
use tempfile::TempDir;

use super::nodes::{assert_output, run_json};
use super::subjects::start;
use super::*;

const MAGIC_BYTES: usize = 12;
/// The arguments with which `consume` prints all of a record but its offset.
const WHOLE: &str = "--from beginning -e --uncommitted -f %p|%T|%k|%h|%s\\n";

/// The records of a topic, by partition.
fn records(server: &Server, topic: &str) -> Vec<String> {
    let mut lines = Vec::from_iter(run(server, &format!("consume {topic} {WHOLE}")).lines().map(str::to_owned));
    lines.sort_by_key(|line| line.split('|').next().map(str::to_owned));
    lines
}

fn keyed(numbers: std::ops::Range<usize>) -> String {
    numbers.map(|number| format!("key-{}:{number}\n", number % 40)).collect()
}

fn orders(server: &Server, count: usize) {
    run(server, "topic create orders -p 3 -c retention.bytes=1000000000");
    produce(server, "orders -k : -H source=shop -z lz4", &keyed(0..count));
}

fn register(server: &Server, dir: &TempDir, subject: &str, name: &str, field: (&str, &str), flags: &str) {
    let path = dir.path().join("schema.avsc");
    let schema = json!({ "type": "record", "name": name, "fields": [{ "name": field.0, "type": field.1 }] });
    fs::write(&path, schema.to_string()).unwrap();
    run(server, &format!("schema register {subject} {} {flags}", path.display()));
}

/// A cluster in which the first ids name other schemas.
fn staging(dir: &TempDir) -> (Broker, Server) {
    let (broker, server) = start();
    for name in ["A", "B", "C"] {
        register(&server, dir, name, name, ("cents", "long"), "");
    }
    (broker, server)
}

/// The positions at which the frames of a dump begin, and its length.
fn frame_starts(dump: &[u8]) -> Vec<usize> {
    let next = |at: &usize| Some(at + 8 + u32::from_be_bytes(*dump[*at..].first_chunk()?) as usize);
    std::iter::successors(Some(MAGIC_BYTES), next).collect()
}

#[test]
fn records_decode_alike_in_a_cluster_with_clashing_schema_ids() {
    let dir = TempDir::new().unwrap();
    let (_broker, source) = start();
    register(&source, &dir, "orders-key", "Key", ("id", "long"), "");
    register(&source, &dir, "money", "Money", ("euros", "long"), "");
    register(&source, &dir, "orders-value", "Order", ("total", "Money"), "--reference Money=money");
    run(&source, "topic create orders -p 3");
    let lines = String::from_iter((10..40).map(|id| format!("{{\"id\":{id}}}|{{\"total\":{{\"euros\":{id}}}}}\n")));
    let schemas = "--key-schema registry --value-schema registry";
    produce(&source, &format!("orders -k | {schemas}"), &lines);
    produce(&source, &format!("orders -k | {schemas} --schema-id-header"), &lines);

    let decoded = |server, topic| {
        let text = run(server, &format!("consume {topic} --from beginning -e {schemas} -f %T|%k|%s\\n"));
        let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
        lines.sort();
        lines
    };
    let (target_broker, target) = staging(&dir);
    let file = dir.path().join("orders.dump").display().to_string();
    assert_output(&source, &format!("topic dump orders {file}"), 0, "60 records, 3 partitions, 3 schemas written");
    assert_output(&target, &format!("topic load {file}"), 0, "schema ids 1→4, 2→5, 3→6\n60 records copied");
    assert_eq!(decoded(&target, "orders"), decoded(&source, "orders"));

    // A producer of the target sends each key to the partition that has its history.
    produce(&target, &format!("orders -k | {schemas}"), &lines);
    let places = run(&target, "consume orders --from beginning -e -f %p%k\\n --uncommitted");
    let places = std::collections::BTreeSet::from_iter(places.lines());
    assert_eq!(places.len(), 60, "{places:?}");

    let with_profiles = |line: &str| {
        let output = command(&source, line).env("XDG_CONFIG_HOME", dir.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    with_profiles(&format!("profile set staging bootstrap.servers={}", target_broker.bootstrap_servers()));
    with_profiles("topic copy orders sales --to-profile staging {at}");
    assert_eq!(decoded(&target, "sales"), decoded(&source, "orders"));
    assert_output(&target, "schema show sales-value", 0, "Order");
}

#[test]
fn ids_without_a_subject_need_a_decision() {
    let dir = TempDir::new().unwrap();
    let (_broker, server) = start();
    register(&server, &dir, "shop.Order", "Order", ("id", "long"), "");
    run(&server, "topic create t -p 1");
    produce(&server, "t --value-schema subject:shop.Order", "{\"id\":1}\n");
    assert_output(&server, "topic copy t a", 2, "no subject t-value was found; pass --schemas");

    let file = dir.path().join("t.dump").display().to_string();
    assert_output(&server, &format!("topic dump t {file} --schemas value"), 0, "1 record, 1 partition, 1 schema");
    let (_target_broker, target) = staging(&dir);
    assert_output(&target, &format!("topic load {file}"), 0, "schema ids 1→4");

    produce(&server, "t", "\0\0\0\0\x09data\n");
    assert_output(&server, "topic copy t a --schemas value", 1, "names the unknown schema 9");
    assert_output(&server, "topic copy t b --schemas none", 0, "2 records copied");
}

#[test]
fn a_second_run_adds_the_new_records_and_moves_the_group() {
    let server = server();
    orders(&server, 200);
    assert_output(&server, "topic copy orders sales -p 5 --dry-run", 0, "200 offsets would be read");
    assert_output(&server, "topic describe sales", 4, "UNKNOWN_TOPIC");
    assert_output(&server, "topic copy orders sales -p 5", 0, "created: 5 partitions\n200 records copied\n");

    run(&server, "consume orders -g early --from beginning -c 1");
    assert_output(&server, "topic copy orders sales --group early", 1, "let the group catch up");
    run(&server, "consume orders -g billing --from beginning -e");
    produce(&server, "orders -k :", &keyed(200..203));
    let text = "3 records copied, 203 in all\ngroup billing continues in sales, and repeats 0 records";
    assert_output(&server, "topic copy orders sales --group billing", 0, text);

    for line in run(&server, "consume sales --from beginning -e -f %p:%k\\n").lines() {
        let (partition, key) = line.split_once(':').unwrap();
        assert_eq!(partition, partition_of_key(key.as_bytes(), 5).to_string());
    }
    let unread = run(&server, "consume sales -g billing -e");
    assert_eq!(Vec::from_iter(std::collections::BTreeSet::from_iter(unread.lines())), ["200", "201", "202"]);
}

#[test]
fn configs_and_timestamps_come_along() {
    let server = server();
    run(&server, "topic create t -p 1 -c message.timestamp.type=LogAppendTime -c segment.ms=3600000");
    produce(&server, "t", "one\n");
    run(&server, "topic copy t u -c retention.ms=1h");
    produce(&server, "t", "two\n");
    run(&server, "topic copy t u");
    assert_eq!(records(&server, "u"), records(&server, "t"));

    let configs = run_json(&server, "topic describe u")[0]["configs"].take();
    assert_eq!(configs["message.timestamp.type"], "LogAppendTime");
    assert_eq!([&configs["segment.ms"], &configs["retention.ms"]], ["3600000"; 2]);
    assert_eq!(configs["delete.retention.ms"], Value::Null);
}

#[test]
fn a_selection_leaves_out_the_other_records() {
    let dir = TempDir::new().unwrap();
    let server = server();
    topic(&server, "t", 1, "0\n1\n2\n3\n4\n");
    let except = dir.path().join("except");
    fs::write(&except, "t:0:2\nother:0:3\n").unwrap();
    let line = format!("topic copy t u --from 1 --until 4 --except {}", except.display());
    assert_output(&server, &line, 0, "topic t has 1 offset after those copied");
    assert_eq!(run(&server, "consume u --from beginning -e"), "1\n3\n");

    assert_output(&server, "topic copy t u", 1, "was copied with another --from");
    fs::write(&except, "typo:0:2\n").unwrap();
    assert_output(&server, &line, 2, "has no line for topic t");
}

#[test]
fn a_copy_that_could_lose_or_mix_records_is_refused() {
    let server = server();
    orders(&server, 100);
    run(&server, "topic create single -p 1");
    produce(&server, "single -k :", &keyed(0..3));
    for target in ["shared", "behind"] {
        run(&server, &format!("topic copy orders {target}"));
    }
    produce(&server, "shared -p 1", "foreign\n");
    let mut member = command(&server, "consume orders -g busy --from beginning").spawn().unwrap();
    lines(&mut member, 1);

    for (line, text) in [
        ("orders single", "has records, and no checkpoint"),
        ("single shared", "is the copy of another topic"),
        ("orders shared", "another producer has written"),
        ("orders behind -p 4", "another number of partitions"),
        ("single new -p 2", "pass --partitioner"),
        ("orders new --group busy", "has members"),
        ("orders new --group nobody", "has no offsets"),
        ("__consumer_offsets new", "is internal"),
        ("orders _schemas", "schema registry"),
    ] {
        assert_output(&server, &format!("topic copy {line}"), 1, text);
    }
    terminate(member);

    produce(&server, "orders -p 0", "lost\n");
    run(&server, "topic delete-records orders:0:-1");
    assert_output(&server, "topic copy orders behind", 1, "orders-0 now starts at offset");
    run(&server, "topic create table -p 1 -c cleanup.policy=compact -c delete.retention.ms=0");
    run(&server, "topic copy table stale");
    assert_output(&server, "topic copy table stale", 1, "tombstones of topic table may have expired");
    let (code, text) = nodes::outcome(&server, "topic copy ordres new");
    assert!(code == 4 && !text.contains("continue"), "{text}");
    assert_output(&server, "topic rename orders sales", 2, "milena topic copy OLD NEW --group GROUP");
}

#[test]
fn a_checkpoint_that_cannot_fit_is_refused_before_the_first_record() {
    let server = Options::new(Kind::Milena(binary().into())).set("offset.metadata.max.bytes", "100").start().unwrap();
    topic(&server, "t", 1, "one\n");
    assert_output(&server, "topic copy t narrow", 1, "needs offset.metadata.max.bytes");
    assert_eq!(records(&server, "narrow"), [""; 0]);
    assert_output(&server, "topic copy t wide -p 4", 0, "1 record copied");
}

#[test]
fn a_checkpoint_has_no_lag() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    run(&server, "topic copy t u");
    produce(&server, "u", "two\n");
    assert_output(&server, "group list", 0, "milena-copy.u");
    for line in ["group lag", "doctor"] {
        let (_, text) = nodes::outcome(&server, line);
        assert!(!text.contains("milena-copy"), "{text}");
    }
}

#[test]
fn a_copy_continues_after_it_or_its_broker_is_killed() {
    let mut server = server();
    run(&server, "topic create t -p 1");
    produce(&server, "t", &String::from_iter((0..3000).map(|number| format!("{number:0200}\n"))));
    // At this rate, the copy takes longer than the test may.
    run(&server, "quota set --client-id milena producer_byte_rate=100");
    let line = "topic copy t u -c max.message.bytes=1000";
    let end = |server: &Server| nodes::outcome(server, "kafka-get-offsets {at} --topic u").1;

    let mut first = command(&server, line).spawn().unwrap();
    wait_until("the first records", || end(&server).starts_with("u:0:") && end(&server).trim() != "u:0:0");
    first.kill().unwrap();
    first.wait().unwrap();

    // A run sets this before it writes.
    run(&server, "config set topic u max.message.bytes=2000");
    let second = command(&server, &format!("{line} --timeout 5")).spawn().unwrap();
    wait_until("the second run", || run(&server, "topic describe u").contains("max.message.bytes=1000"));
    server.kill().unwrap();
    let output = finish(second);
    assert!(output.stderr.ends_with(b"run the same command to continue\n"), "{output:?}");

    server.start().unwrap();
    run(&server, "quota delete --client-id milena producer_byte_rate");
    assert_output(&server, line, 0, "3,000 in all");
    assert_eq!(records(&server, "u"), records(&server, "t"));
}

#[test]
fn a_dump_that_is_cut_at_any_frame_is_not_loaded_and_is_completed() {
    let dir = TempDir::new().unwrap();
    let server = server();
    orders(&server, 60);
    // Another codec begins another frame.
    produce(&server, "orders -k :", &keyed(60..100));
    let file = dir.path().join("orders.dump");
    let part = dir.path().join("orders.dump.part");
    let dump = format!("topic dump orders {}", file.display());
    let load = format!("topic load {} loaded", file.display());
    run(&server, &dump);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_output(&server, &dump, 1, "exists");

    let whole = fs::read(&file).unwrap();
    let starts = frame_starts(&whole);
    assert_eq!(starts.len(), 9, "a header, six batches, a trailer and the end");
    let mut broken = vec![whole[..5].to_vec(), [&whole[..], b"x"].concat()];
    for &start in &starts[..8] {
        let mut flipped = whole.clone();
        flipped[start + 20] ^= 1;
        broken.extend([whole[..start].to_vec(), whole[..start + 20].to_vec(), flipped]);
    }

    for bytes in broken {
        fs::write(&file, &bytes).unwrap();
        assert_output(&server, &load, 1, "is cut or damaged at byte");
        fs::rename(&file, &part).unwrap();
        assert_output(&server, &dump, 0, "100 records");
        // A new header has a new time.
        assert_eq!(fs::read(&file).unwrap()[starts[1]..], whole[starts[1]..]);
    }
    assert_output(&server, &load, 0, "created: 3 partitions\n100 records copied");
    assert_eq!(records(&server, "loaded"), records(&server, "orders"));
}

#[test]
#[ignore = "needs user namespaces"]
fn a_dump_continues_after_its_disk_was_full() {
    let dir = TempDir::new().unwrap();
    let server = server();
    let noise = |line: u128| format!("{:x}\n", line.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
    topic(&server, "t", 1, &String::from_iter((0..20_000).map(noise)));
    let script = r#"mount -t tmpfs -o size=128k none "$1" && cd "$1" && ! "$0" topic dump t t.dump &&
                    mount -o remount,size=8m "$1" && "$0" topic dump t t.dump && "$0" topic load t.dump u"#;
    let mut shell = isolated("unshare");
    shell.args(["-rm", "sh", "-c", script, binary()]).arg(dir.path());
    let output = shell.env("MILENA_BOOTSTRAP_SERVERS", server.addr().to_string()).output().unwrap();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.contains("t.dump.part: No space left on device"), "{output:?}");
    assert!(errors.contains("run the same command to continue"), "{errors}");
    assert_eq!(records(&server, "u"), records(&server, "t"));
}

/// The file must never be renewed.
#[test]
fn a_dump_of_version_1_is_loaded() {
    let dir = TempDir::new().unwrap();
    let (_broker, server) = staging(&dir);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/version-1.dump");
    let load = format!("topic load {} --group billing", file.display());
    assert_output(&server, &load, 1, "pass -c retention.ms=-1");
    assert_output(&server, &format!("{load} -c retention.ms=-1"), 0, "schema ids 1→4\n3 records copied");

    let unread = run(&server, "consume orders -g billing -e --value-schema registry -f %p|%T|%k|%h|%s\\n");
    assert_eq!(unread, "1|1700000002000|b|source=shop|{\"id\":3}\n");
    assert_eq!(run_json(&server, "topic describe orders")[0]["configs"]["segment.ms"], "3600000");

    let mut later = fs::read(&file).unwrap();
    later.truncate(MAGIC_BYTES);
    let header = br#"H{"version":2}"#;
    later.extend([(header.len() as u32).to_be_bytes(), milena_records::crc32c(header).to_be_bytes()].concat());
    later.extend(header);
    let file = dir.path().join("later.dump");
    fs::write(&file, later).unwrap();
    assert_output(&server, &format!("topic load {}", file.display()), 1, "needs a later release");
}
