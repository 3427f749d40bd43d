//! The API table in `docs/reference/compatibility.md` matches the registry.

use milena_broker::api_table;
use milena_testkit::cache::repository;

#[test]
fn the_compatibility_page_lists_the_apis_that_are_served() {
    let page = std::fs::read_to_string(repository().join("docs/reference/compatibility.md")).unwrap();
    let fresh = api_table::refresh(&page).expect("the page has markers for the table");
    assert!(page == fresh, "run `cargo run -p milena-broker --example api_table`");
}
