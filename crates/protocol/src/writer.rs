//! Appends Kafka's primitive types to a byte vector. The generated code knows the message layouts.

use crate::error::EncodeError;
use crate::message::Wire;
use crate::primitive::Primitive;
use crate::records::Records;
use crate::uuid::Uuid;

const MAX_STRING: usize = i16::MAX as usize;
const MAX_LEN: usize = i32::MAX as usize;

type Result<T> = std::result::Result<T, EncodeError>;

/// A run of output bytes that is omitted from the buffer and that the caller must supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// Position in [`Writer::buf`] at which to insert the bytes.
    pub at: usize,
    /// Number of bytes.
    pub len: usize,
}

/// Encoder output: a buffer, and the gaps that the caller must fill.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Writer {
    /// The encoded bytes, after any initial content.
    pub buf: Vec<u8>,
    /// The positions of the [`Records::Gap`] fields, ascending.
    pub gaps: Vec<Gap>,
}

/// The start of a length-prefixed section whose length is not known yet.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Mark {
    at: usize,
    gaps: usize,
}

macro_rules! numbers {
    ($($name:ident $type:ty),*) => {$(
        #[doc = concat!("A big-endian ", stringify!($type), ".")]
        #[inline]
        pub fn $name(&mut self, value: $type) {
            self.buf.extend_from_slice(&value.to_be_bytes());
        }
    )*};
}

impl Writer {
    /// Creates an empty writer.
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a writer that appends to `buf`. Gap positions count from the start of `buf`.
    #[inline]
    pub fn over(buf: Vec<u8>) -> Self {
        Self { buf, gaps: Vec::new() }
    }

    /// Returns the buffer. There must be no gaps.
    #[inline]
    pub fn into_bytes(self) -> Vec<u8> {
        debug_assert!(self.gaps.is_empty(), "bytes are missing at {:?}", self.gaps);
        self.buf
    }

    numbers!(i8 i8, i16 i16, u16 u16, i32 i32, u32 u32, i64 i64, f64 f64);

    /// One byte, 0 or 1.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.buf.push(u8::from(value));
    }

    /// Sixteen raw bytes.
    #[inline]
    pub fn uuid(&mut self, value: Uuid) {
        self.buf.extend_from_slice(value.as_bytes());
    }

    /// Writes an unsigned varint in minimal form: seven bits per byte, low group first.
    #[inline]
    pub fn uvarint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.buf.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.buf.push(value as u8);
    }

    /// A string, or null.
    #[inline]
    pub fn opt_string(&mut self, flexible: bool, value: Option<&str>) -> Result<()> {
        match value {
            Some(value) => return self.string(flexible, value),
            None if flexible => self.buf.push(0),
            None => self.i16(-1),
        }
        Ok(())
    }

    /// A string.
    #[inline]
    pub fn string(&mut self, flexible: bool, value: &str) -> Result<()> {
        let len = value.len();
        if len > MAX_STRING {
            return Err(EncodeError::TooLong { what: "string", len });
        }
        if flexible {
            self.uvarint(len as u32 + 1);
        } else {
            self.i16(len as i16);
        }
        self.buf.extend_from_slice(value.as_bytes());
        Ok(())
    }

    /// Writes the length prefix of bytes, records or an array. `None` is null.
    #[inline]
    fn len(&mut self, flexible: bool, what: &'static str, len: Option<usize>) -> Result<()> {
        match len {
            Some(len) if len >= MAX_LEN => return Err(EncodeError::TooLong { what, len }),
            Some(len) if flexible => self.uvarint(len as u32 + 1),
            Some(len) => self.i32(len as i32),
            None if flexible => self.buf.push(0),
            None => self.i32(-1),
        }
        Ok(())
    }

    /// Bytes, or null.
    #[inline]
    pub fn opt_bytes(&mut self, flexible: bool, value: Option<&[u8]>) -> Result<()> {
        self.len(flexible, "bytes", value.map(<[u8]>::len))?;
        self.buf.extend_from_slice(value.unwrap_or_default());
        Ok(())
    }

    /// Bytes.
    #[inline]
    pub fn bytes(&mut self, flexible: bool, value: &[u8]) -> Result<()> {
        self.opt_bytes(flexible, Some(value))
    }

    /// Record batches, or null. For a gap, writes only the length and records the position.
    #[inline]
    pub fn opt_records(&mut self, flexible: bool, value: Option<&Records<'_>>) -> Result<()> {
        self.len(flexible, "records", value.map(Records::len))?;
        match value {
            Some(Records::Bytes(bytes)) => self.buf.extend_from_slice(bytes),
            Some(Records::Gap(len)) if *len > 0 => self.gaps.push(Gap { at: self.buf.len(), len: *len }),
            Some(Records::Gap(_)) | None => {}
        }
        Ok(())
    }

    /// Record batches.
    #[inline]
    pub fn records(&mut self, flexible: bool, value: &Records<'_>) -> Result<()> {
        self.opt_records(flexible, Some(value))
    }

    /// An array of fixed-size numbers or ids, or null.
    pub(crate) fn opt_primitives<T: Primitive>(&mut self, flexible: bool, value: Option<&[T]>) -> Result<()> {
        self.len(flexible, "array", value.map(<[T]>::len))?;
        let value = value.unwrap_or_default();
        self.buf.reserve(value.len() * T::SIZE);
        for item in value {
            item.write(&mut self.buf);
        }
        Ok(())
    }

    /// An array of fixed-size numbers or ids.
    pub(crate) fn primitives<T: Primitive>(&mut self, flexible: bool, value: &[T]) -> Result<()> {
        self.opt_primitives(flexible, Some(value))
    }

    /// An array of strings, or null.
    pub(crate) fn opt_strings<S: AsRef<str>>(&mut self, flexible: bool, value: Option<&[S]>) -> Result<()> {
        self.len(flexible, "array", value.map(<[S]>::len))?;
        value.unwrap_or_default().iter().try_for_each(|item| self.string(flexible, item.as_ref()))
    }

    /// An array of strings.
    pub(crate) fn strings<S: AsRef<str>>(&mut self, flexible: bool, value: &[S]) -> Result<()> {
        self.opt_strings(flexible, Some(value))
    }

    /// An array of structs, or null.
    pub(crate) fn opt_structs<'a, T: Wire<'a>>(
        &mut self,
        flexible: bool,
        value: Option<&[T]>,
        version: i16,
    ) -> Result<()> {
        match value {
            Some(items) => self.structs(flexible, items, version),
            None => self.len(flexible, "array", None),
        }
    }

    /// An array of structs.
    pub(crate) fn structs<'a, T: Wire<'a>>(&mut self, flexible: bool, value: &[T], version: i16) -> Result<()> {
        self.len(flexible, "array", Some(value.len()))?;

        // This is compiled for hundreds of structs, and a loop generates less code than `try_for_each`.
        for item in value {
            item.enc(self, version)?;
        }
        Ok(())
    }

    /// A nullable struct, prefixed by a signed byte: -1 for null, 1 for present.
    pub(crate) fn opt_struct<'a, T: Wire<'a>>(&mut self, value: Option<&T>, version: i16) -> Result<()> {
        self.i8(if value.is_some() { 1 } else { -1 });
        value.map_or(Ok(()), |value| value.enc(self, version))
    }

    /// A nullable struct in a tagged field, prefixed by an unsigned varint: 0 for null, 1 for present.
    pub(crate) fn opt_tagged_struct<'a, T: Wire<'a>>(&mut self, value: Option<&T>, version: i16) -> Result<()> {
        self.uvarint(u32::from(value.is_some()));
        value.map_or(Ok(()), |value| value.enc(self, version))
    }

    #[inline]
    fn mark(&self) -> Mark {
        Mark { at: self.buf.len(), gaps: self.gaps.len() }
    }

    /// Bytes written since `mark`, gaps included.
    #[inline]
    fn since(&self, mark: Mark) -> usize {
        self.buf.len() - mark.at + self.gaps[mark.gaps..].iter().map(|gap| gap.len).sum::<usize>()
    }

    /// Begins a tagged field, reserving one byte for its size.
    pub(crate) fn begin_tag(&mut self, tag: u32) -> Mark {
        self.uvarint(tag);
        self.buf.push(0);
        self.mark()
    }

    /// Ends a tagged field and fills in its size, shifting the content if the size needs more than one byte.
    pub(crate) fn end_tag(&mut self, mark: Mark) -> Result<()> {
        let size = self.since(mark);
        if size > MAX_LEN {
            return Err(EncodeError::TooLong { what: "tagged field", len: size });
        }
        if size < 0x80 {
            self.buf[mark.at - 1] = size as u8;
            return Ok(());
        }
        let end = self.buf.len();
        self.uvarint(size as u32);
        let width = self.buf.len() - end;
        let mut prefix = [0; 5];
        prefix[..width].copy_from_slice(&self.buf[end..]);
        self.buf.truncate(end);
        self.buf.splice(mark.at - 1..mark.at, prefix[..width].iter().copied());
        for gap in &mut self.gaps[mark.gaps..] {
            gap.at += width - 1;
        }
        Ok(())
    }

    /// Begins a frame: its int32 size is filled in by [`end_frame`](Self::end_frame).
    #[inline]
    pub fn begin_frame(&mut self) -> Mark {
        self.i32(0);
        self.mark()
    }

    /// Ends a frame: sets its size prefix to the bytes written since `mark`, gaps included.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`] when the frame exceeds 2^31 - 1 bytes.
    #[inline]
    pub fn end_frame(&mut self, mark: Mark) -> Result<()> {
        let len = self.since(mark);
        let size = i32::try_from(len).map_err(|_| EncodeError::TooLong { what: "frame", len })?;
        self.buf[mark.at - 4..mark.at].copy_from_slice(&size.to_be_bytes());
        Ok(())
    }

    /// Discards everything written since `mark`, and the frame's four-byte size prefix.
    pub fn cancel_frame(&mut self, mark: Mark) {
        self.buf.truncate(mark.at - 4);
        self.gaps.truncate(mark.gaps);
    }
}
