//! The API table in `docs/reference/compatibility.md` matches the registry.

use milena_broker::api_table;
use milena_testkit::cache::repository;
use milena_testkit::generated::assert_current;

const PAGE: &str = "docs/reference/compatibility.md";

#[test]
fn the_compatibility_page_lists_the_apis_that_are_served() {
    let page = std::fs::read_to_string(repository().join(PAGE)).unwrap();
    assert_current(PAGE, &api_table::refresh(&page).expect("the page has markers for the table"));
}
