//! The fields of a resume point: big-endian numbers of 64 bits, and byte strings that begin with their length.

#[derive(Debug, Default)]
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    pub(crate) fn numbers<const N: usize>(&mut self, numbers: [i64; N]) {
        self.0.extend_from_slice(numbers.map(i64::to_be_bytes).as_flattened());
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.numbers([count as i64]);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.extend_from_slice(bytes);
    }
}

/// The unread bytes. Each method returns `None` if they are too few.
pub(crate) struct Reader<'b>(pub(crate) &'b [u8]);

impl<'b> Reader<'b> {
    pub(crate) fn numbers<const N: usize>(&mut self) -> Option<[i64; N]> {
        let bytes = self.0.split_off(..N * 8)?;
        Some(std::array::from_fn(|at| i64::from_be_bytes(crate::scan::field(bytes, at * 8))))
    }

    pub(crate) fn count(&mut self) -> Option<usize> {
        let [count] = self.numbers()?;
        count.try_into().ok()
    }

    pub(crate) fn bytes(&mut self) -> Option<&'b [u8]> {
        let len = self.count()?;
        self.0.split_off(..len)
    }
}
