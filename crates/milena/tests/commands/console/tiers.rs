//! The pages of a tiered topic.

use super::*;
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

    fail_a_copy(&server, store.path());
    site.expect("/topics", "Tiered storage fails for t-0.");
    site.expect("/partitions?topic=t", "Copy lag 586 KiB");
    for path in [timeline, "/doctor"] {
        assert!(site.expect(path, "/<i>").between("/<i", ">").is_empty());
    }
}
