//! Which partition of a coordinator's topic a key belongs to.

/// The partition of a group id, transactional id or share key: the absolute value of Java's `String.hashCode` (over
/// UTF-16 units), modulo the partition count. Returns 0 if there are no partitions.
pub fn partition_for(key: &str, partitions: i32) -> i32 {
    // As in Kafka, `i32::MIN`, which has no absolute value, maps to 0.
    let hash = java_hash(key).checked_abs().unwrap_or(0);
    if partitions > 0 { hash % partitions } else { 0 }
}

/// Java's `String.hashCode`.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

/// The bucket index of `text` in a Java `HashMap` with `len` entries. Kafka iterates over such a map in ascending
/// bucket order.
pub(crate) fn java_bucket(text: &str, len: usize) -> u32 {
    /// Java's initial capacity. The table grows when it is three quarters full.
    const INITIAL_CAPACITY: u32 = 16;
    let needed = u32::try_from((len * 4).div_ceil(3)).unwrap_or(u32::MAX >> 1);
    let hash = java_hash(text).cast_unsigned();
    (hash ^ (hash >> 16)) & (needed.next_power_of_two().max(INITIAL_CAPACITY) - 1)
}

#[cfg(test)]
mod tests {
    use super::{java_bucket, partition_for};

    #[test]
    fn strings_get_the_buckets_of_a_java_hash_map() {
        // The order of Java's HashMap for these names.
        let order = ["zz", "p1", "sticky", "range", "roundrobin", "connect", "cooperative-sticky"];
        let mut names = order;
        names.sort_unstable();
        names.sort_by_key(|name| java_bucket(name, 7));
        assert_eq!(names, order);
    }

    #[test]
    fn keys_map_to_the_same_partitions_as_in_kafka() {
        // "polygenelubricants" has the hash i32::MIN.
        let found = ["", "g", "my-group", "grüße", "😀", "polygenelubricants"].map(|key| partition_for(key, 50));
        assert_eq!(found, [0, 3, 12, 23, 49, 0]);
        assert_eq!(partition_for("g", 0), 0);
    }
}
