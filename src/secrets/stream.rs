//! Masks a stream, such as a log, whose writes can end inside a secret.

use std::io::{self, Write};

use super::Secrets;

/// A writer that masks secrets. It holds back an end of the stream that may be the beginning of one, until more
/// follows or it is dropped.
#[derive(Debug)]
pub struct MaskedWriter<W: Write> {
    inner: W,
    /// `None` for the secrets that this process has at each write.
    secrets: Option<Secrets>,
    pending: Vec<u8>,
}

impl<W: Write> MaskedWriter<W> {
    /// Creates a writer that passes the masked stream to `inner`.
    pub const fn new(inner: W, secrets: Secrets) -> Self {
        Self {
            inner,
            secrets: Some(secrets),
            pending: Vec::new(),
        }
    }

    /// Creates a writer that masks the secrets of this process, including those that are added later.
    pub const fn following(inner: W) -> Self {
        Self {
            inner,
            secrets: None,
            pending: Vec::new(),
        }
    }

    fn secrets(&self) -> Secrets {
        self.secrets.clone().unwrap_or_else(super::current)
    }
}

impl<W: Write> Write for MaskedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let secrets = self.secrets();
        if secrets.is_empty() && self.pending.is_empty() {
            return self.inner.write(bytes);
        }
        self.pending.extend(bytes);
        let (masked, settled) = secrets.mask_settled(&self.pending);
        self.pending.drain(..settled);
        self.inner.write_all(&masked)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<W: Write> Drop for MaskedWriter<W> {
    fn drop(&mut self) {
        // There is nowhere to report an error.
        drop(self.inner.write_all(&self.secrets().mask(&self.pending)));
    }
}
