//! The pages of a tiered topic.

use milena_testkit::cluster::{Cluster, Quorum};

use super::*;
use crate::nodes::assert_output;
use crate::tiers::{create_tiered, fail_a_copy, with_store};

#[test]
fn the_timeline_shows_both_tiers_and_a_failing_store_as_text() {
    let store = tempfile::Builder::new().prefix("<i>").tempdir().unwrap();
    let (server, site) = Site::embedded(with_store(store.path()));
    create_tiered(&server);
    let timeline = "/partition?topic=t&partition=0";
    let page = site.expect(timeline, "Remote 0 to 4 Local 3 to 5");
    assert_eq!(page.between("<a class=\"segment ", "\""), ["remote", "remote", "remote", "copied", "active"]);
    let page = Site::standalone(&server, "").expect(timeline, "Remote 0 to 4 Local 3 to 5");
    assert_eq!(page.between("<a class=\"segment ", "\""), ["remote"; 4]);
    site.expect("/messages?topic=__remote_log_metadata&field=startOffset%3D1", r#""name" : "t""#);

    site.expect(timeline, "Records a restore would lack 1 RPO");

    fail_a_copy(&server, store.path());
    site.expect("/topics", "Tiered storage fails for t-0.");
    site.expect("/partitions?topic=t", "Copy lag 586 KiB");
    for path in [timeline, "/doctor"] {
        assert!(site.expect(path, "/<i>").between("/<i", ">").is_empty());
    }
}

#[test]
fn the_routes_between_racks_and_a_missing_store_are_shown_in_the_console_and_the_commands() {
    let node = |rack| authorization::with_authorizer().set("super.users", "User:ANONYMOUS").set("broker.rack", rack);
    let cluster = Cluster::with_quorum(Quorum::Static, Vec::new(), vec![node("a"), node("b")]).unwrap();
    let server = cluster.node(1);
    cluster.create_topic("t", &[&[1, 2]], &[]).unwrap();
    produce(server, "t", "a\n");
    let routes = "0 B through the store, 69 B directly (69 B without the relay)";
    assert_output(server, "topic describe t", 0, routes);
    let missing = "the relay needs a store on brokers 1, 2";
    assert_output(server, "config set topic t milena.relay.enable=true --dry-run", 0, "default batch.size");
    assert_output(server, "config set topic t milena.relay.enable=true", 0, missing);
    cluster.create_topic("_schemas", &[&[1, 2]], &[]).unwrap();
    assert_output(server, "config set topic _schemas milena.relay.enable=true --dry-run", 0, "ignore the relay");
    let site = Site::standalone(server, "");
    for (path, text) in [("/partitions?topic=t", routes), ("/partitions?topic=t", missing), ("/doctor", missing)] {
        site.expect(path, text);
    }
}
