//! Counts the bytes of a stream.

use std::io::{self, Write};

/// A reader or a writer that reports its progress.
#[expect(missing_debug_implementations, reason = "neither field has one")]
pub struct Counted<'a, T> {
    /// The stream.
    pub inner: T,
    /// Receives the length of each read or write.
    pub on_bytes: &'a dyn Fn(u64),
}

impl<R: io::Read> io::Read for Counted<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buf).inspect(|len| (self.on_bytes)(*len as u64))
    }
}

impl<W: Write> Write for Counted<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes).inspect(|len| (self.on_bytes)(*len as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
