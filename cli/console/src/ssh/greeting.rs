//! Skips what a login shell prints before orch's first answer, such as a greeting of `.bashrc`.
//!
//! orch sends no mark of its own: a key in `authorized_keys` may allow only `orch system dial-stdio`, and the host may run an older version.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// How every answer begins. Its first byte occurs only once in it.
const ANSWER: &[u8] = b"HTTP/1.1 ";
/// Far more than a screen of text.
const MAX_GREETING_BYTES: usize = 64 << 10;

/// The output of ssh from the first answer on.
pub(super) struct AfterGreeting<R> {
    output: R,
    read: usize,
    /// How many bytes of [`ANSWER`] the last read ones are.
    matched: usize,
    /// How many of those the caller has got.
    delivered: usize,
}

impl<R> AfterGreeting<R> {
    pub(super) fn new(output: R) -> Self {
        Self { output, read: 0, matched: 0, delivered: 0 }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AfterGreeting<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.matched < ANSWER.len() {
            if self.read > MAX_GREETING_BYTES {
                let text =
                    format!("the login shell prints more than {} KiB; see its .bashrc", MAX_GREETING_BYTES >> 10);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, text)));
            }
            let mut byte = [0];
            let mut one = ReadBuf::new(&mut byte);
            ready!(Pin::new(&mut self.output).poll_read(cx, &mut one))?;
            let &[byte] = one.filled() else { return Poll::Ready(Ok(())) };
            self.read += 1;
            self.matched = if byte == ANSWER[self.matched] { self.matched + 1 } else { usize::from(byte == ANSWER[0]) };
        }
        let rest = &ANSWER[self.delivered..];
        if rest.is_empty() {
            return Pin::new(&mut self.output).poll_read(cx, buffer);
        }
        let count = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..count]);
        self.delivered += count;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn read(output: &str) -> io::Result<String> {
        let mut text = String::new();
        AfterGreeting::new(output.as_bytes()).read_to_string(&mut text).await?;
        Ok(text)
    }

    #[tokio::test]
    async fn only_the_text_before_the_first_answer_is_skipped() {
        let answers = "HTTP/1.1 200 OK\r\n\r\nWelcome\nHTTP/1.1 404 Not Found\r\n\r\n";
        for greeting in ["", "Welcome back\n", "no end of line", "HTTP/1.H", "\x1b[1mHTTP is on port 80\r\n"] {
            assert_eq!(read(&format!("{greeting}{answers}")).await.unwrap(), answers, "{greeting:?}");
        }
        assert_eq!(read("Welcome\n").await.unwrap(), "");
        let endless = read(&"y\n".repeat(MAX_GREETING_BYTES)).await.unwrap_err();
        assert_eq!(endless.to_string(), "the login shell prints more than 64 KiB; see its .bashrc");
    }
}
