//! Reuse of vector allocations.

use milena_protocol::reused;

#[test]
fn a_reused_vector_is_empty_and_keeps_its_capacity_up_to_the_limit() {
    let found_before = |count| {
        let text = String::from("lasts for one use");
        let list = reused!(&'static str);
        let found = (list.len(), list.capacity());
        drop(list.with(std::iter::repeat_n(text.as_str(), count)));
        found
    };
    assert_eq!([10, 1, 100_000, 1].map(found_before), [(0, 0), (0, 10), (0, 10), (0, 0)]);
}
