//! The JSON text of a response. A long one is kept in pieces, because a buffer that grows is copied and so
//! takes twice its size.

use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll};
use errors::Diagnostic;
use hyper::body::{Body, Frame, SizeHint};
use std::collections::VecDeque;
use std::io::{self, Write};

/// The text grows by at least this much.
const GROWTH_BYTES_MIN: usize = 512;
/// Only the first piece grows, and only up to this size.
pub(crate) const GROWING_BYTES_MAX: usize = 64 << 10;
/// The size of a later piece, unless a single write needs more.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// Adds to the memory that is reserved for a response.
pub type Reserve<'a> = &'a dyn Fn(usize) -> Result<(), Diagnostic>;

/// A finished text. It iterates over its pieces, and is a body of known length.
#[derive(Debug, Default)]
pub struct Pieces(VecDeque<Bytes>);

impl Pieces {
    /// The whole text.
    pub fn concat(self) -> Vec<u8> {
        Vec::<Bytes>::from(self.0).concat()
    }
}

impl Iterator for Pieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.0.pop_front()
    }
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|piece| u64::try_from(piece.len()).unwrap_or(0)).sum())
    }
}

/// A text that reserves memory before it grows. A refusal is an [`io::Error`] around the diagnostic.
pub struct Text<'a> {
    full: Pieces,
    last: Vec<u8>,
    reserved: usize,
    reserve: Reserve<'a>,
}

impl<'a> Text<'a> {
    /// The text that `write` produces.
    ///
    /// # Errors
    ///
    /// The error of `reserve`, which is called before memory is used.
    pub fn build(
        reserve: Reserve<'a>,
        write: impl FnOnce(&mut Text<'a>) -> io::Result<()>,
    ) -> Result<Pieces, Diagnostic> {
        let mut text = Text { full: Pieces::default(), last: Vec::new(), reserved: 0, reserve };
        write(&mut text).map_err(|e| {
            e.downcast::<Diagnostic>().unwrap_or_else(|e| {
                let fix = "please report this with the node's log";
                Diagnostic::new(
                    errors::INTERNAL,
                    "the response cannot be converted to JSON",
                    e.to_string(),
                    fix,
                )
            })
        })?;
        text.full.0.push_back(text.last.into());
        Ok(text.full)
    }

    /// Fills the last piece, and then makes room for the rest of the data.
    #[cold]
    fn grow_for(&mut self, data: &[u8]) -> io::Result<()> {
        let (fitting, rest) = data.split_at(self.last.capacity() - self.last.len());
        self.last.extend_from_slice(fitting);
        let growth = (rest.len() + GROWTH_BYTES_MIN).max((self.reserved / 4).min(PIECE_BYTES_MAX));
        (self.reserve)(growth).map_err(io::Error::other)?;
        self.reserved += growth;
        if self.reserved > GROWING_BYTES_MAX && !self.last.is_empty() {
            self.full.0.push_back(core::mem::take(&mut self.last).into());
        }
        self.last.reserve_exact(growth);
        self.last.extend_from_slice(rest);
        Ok(())
    }
}

impl Write for Text<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.write_all(data).map(|()| data.len())
    }

    #[inline]
    fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        if data.len() > self.last.capacity() - self.last.len() {
            return self.grow_for(data);
        }
        self.last.extend_from_slice(data);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
