//! An operator's daily changes to topics, offsets and brokers.

use super::*;

#[test]
fn daily_changes_are_made_on_one_broker() {
    let (server, site) = Site::embedded(milena());
    on_one_broker(&server, &site);
}

pub(super) fn on_one_broker(server: &Server, site: &Site) {
    grow_and_empty(server, site);
}

fn grow_and_empty(server: &Server, site: &Site) {
    topic(server, "jobs", 1, "1\n2\n3\n");
    site.get(&site.submit("/partitions", "topic=jobs&partitions=2")).assert(200, "jobs-1");
    site.submit("/topics", "topic=table&configs=cleanup.policy%3Dcompact");
    for (path, form, status, text) in [
        ("/partitions", "topic=jobs&partitions=2", 400, "INVALID_PARTITIONS"),
        ("/partitions", "topic=jobs&partitions=more", 400, "`more` is not valid"),
        ("/topics/empty", "topic=jobs&confirm=job", 400, "to confirm"),
        ("/topics/empty", "topic=table&confirm=table", 400, "cleanup.policy includes `delete`"),
        ("/topics/empty", "topic=none&confirm=none", 404, "UNKNOWN_TOPIC_OR_PARTITION"),
    ] {
        site.post(path, form).assert(status, text);
    }
    produce(server, "jobs -p 1", "4\n");
    site.expect("/partitions?topic=jobs", "Records 4");
    site.expect(&site.submit("/topics/empty", "topic=jobs&confirm=jobs"), "Records 0").assert(200, "jobs-0 1 1 1 3 3");
}
