//! The page of mirrors, the note on their topics, and the doctor's findings.

use milena_testkit::batch::Batch;
use milena_testkit::requests::Produce;

use super::*;

fn source() -> Server {
    milena()
        .set("transaction.partition.verification.enable", "false")
        .cluster_id("milenatestsourceAAAAAg")
        .start()
        .unwrap()
}

fn mirror(target: &Server, source: &Server) {
    run(target, &format!("mirror create old --from {} --execute", source.addr()));
}

#[test]
fn a_topic_is_shown_as_read_only_until_its_promotion() {
    let source = source();
    topic(&source, "t", 2, "one\n");
    let (target, site) = Site::embedded(milena());
    site.expect("/mirrors", "No mirrors.");
    mirror(&target, &source);
    site.expect("/mirrors", &format!("old {} following 1 0 20", source.addr()));
    let page = site.expect("/mirrors", "t old following 2 0 20");
    assert!(!page.between("<main", "</main>")[0].contains("<button"));
    site.expect(&format!("/mirrors?q={}", site::encode(MARKUP)), "No topics found.");
    let note = "Topic t is read-only until it is promoted in mirror old.";
    site.expect("/partitions?topic=t", note).assert(200, "Topics t Delete Delete t?");
    site.post("/produce", "topic=t&value=early").assert(400, note);

    run(&source, "topic delete t");
    site.expect("/mirrors", "t old 2 halted 2 –").assert(200, "milena mirror promote old --topic TOPIC --force");
    run(&target, "mirror promote old --force --execute");
    assert!(!site.expect("/partitions?topic=t", "Delete Produce").text().contains("read-only"));
    run(&target, "mirror freeze --topic t --execute");
    site.expect("/messages?topic=t", "Topic t is frozen");
    site.expect("/doctor", "frozen topics: t");
}

#[test]
fn one_halted_topic_does_not_halt_the_mirror() {
    let source = source();
    run(&source, "topic create gone kept");
    let (target, site) = Site::embedded(milena());
    mirror(&target, &source);
    run(&target, "mirror describe old --wait 1m");

    run(&source, "topic delete gone");
    site.expect("/mirrors", "gone old 1 halted");
    site.expect("/mirrors", &format!("old {} following 1 of 2 topics halted", source.addr()));
    run(&source, "topic delete kept");
    site.expect("/mirrors", &format!("old {} halted 2", source.addr()));
}

#[test]
fn a_config_that_the_mirror_would_set_back_is_refused() {
    let source = source();
    run(&source, "topic create t");
    let (target, site) = Site::embedded(milena());
    mirror(&target, &source);
    site.post("/configs", "topic=t&name=retention.ms&value=90d").assert(400, "milena mirror alter old --set");
}

#[test]
fn the_transactions_and_groups_of_the_source_are_no_findings_on_the_target() {
    let source = source();
    topic(&source, "t", 1, "one\n");
    run(&source, "group reset g --topic t --to-earliest --execute");
    let (target, site) = Site::embedded(milena());
    mirror(&target, &source);
    site.expect("/groups", "Groups 1");
    site.expect("/doctor", "1, none lagging");

    let client = &mut source.client().unwrap();
    let batch =
        Batch { producer_id: 5, producer_epoch: 0, base_sequence: 0, attributes: 0x10, ..Batch::of(1, 1000) }.build();
    assert_eq!(Produce::new("t", 0, &batch).set("transactionalId", "x").call(client, 9).unwrap()["errorCode"], 0);
    site.expect("/partitions?topic=t", "Records 2");
    let [of_source, of_target] = [&source, &target].map(|server| nodes::outcome(server, "doctor").1);
    for finding in ["open for more than 15 minutes on t:0", "lagging and without members: g"] {
        assert!(of_source.contains(finding) && !of_target.contains(finding), "{of_source}\n{of_target}");
    }
}
