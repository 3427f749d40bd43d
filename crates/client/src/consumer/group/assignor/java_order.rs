//! The iteration order of Java's `HashMap` and `HashSet`.

/// Initial number of buckets.
const FIRST_CAPACITY: usize = 16;

/// `String.hashCode`.
fn hash_text(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

/// `TopicPartition.hashCode`.
pub(super) fn hash_partition(topic: &str, partition: i32) -> i32 {
    31i32.wrapping_mul(31i32.wrapping_add(partition)).wrapping_add(hash_text(topic))
}

/// The bucket for `hash` in a table of `capacity` buckets, a power of two.
pub(super) fn bucket(hash: i32, capacity: usize) -> usize {
    let hash = hash.cast_unsigned();
    (hash ^ (hash >> 16)) as usize & (capacity - 1)
}

/// The number of buckets after inserting `elements` entries one by one.
pub(super) fn capacity(elements: usize) -> usize {
    let mut capacity = FIRST_CAPACITY;
    while elements * 4 > capacity * 3 {
        capacity *= 2;
    }
    capacity
}

/// Returns the indexes of `texts` in the iteration order of a table into which they were inserted in the given order.
pub(super) fn of_texts<'a>(texts: impl ExactSizeIterator<Item = &'a str>) -> Vec<usize> {
    let capacity = capacity(texts.len());
    let mut order: Vec<_> = texts.map(|text| bucket(hash_text(text), capacity)).enumerate().collect();
    order.sort_by_key(|(_, bucket)| *bucket);
    order.into_iter().map(|(index, _)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_java() {
        assert_eq!(hash_text("hello"), 99_162_322);
        assert_eq!(hash_text("polygenelubricants"), i32::MIN);
        assert_eq!(capacity(12), 16);
        assert_eq!(capacity(13), 32);
        // As `new HashSet<>(List.of("banana", "apple", "cherry")).toString()` prints them.
        assert_eq!(of_texts(["banana", "apple", "cherry"].into_iter()), [0, 1, 2]);
    }
}
