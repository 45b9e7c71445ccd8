//! A minimal Redis client.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{PublishRequest, PublishResult};

/// Sends one command, and returns the raw response.
pub(crate) async fn command(server: SocketAddr, words: &[&str]) -> Result<String> {
    Connection::open(server).await?.request(words).await
}

#[derive(Debug)]
pub(crate) struct Connection {
    socket: TcpStream,
    out: Vec<u8>,
    read: Vec<u8>,
}

impl Connection {
    pub(crate) async fn open(server: SocketAddr) -> Result<Self> {
        let socket = TcpStream::connect(server).await?;
        socket.set_nodelay(true)?;
        Ok(Self { socket, out: Vec::new(), read: Vec::new() })
    }

    /// Adds a message to a stream.
    pub(crate) async fn publish(&mut self, request: &PublishRequest) -> PublishResult {
        let value = request.values.first().map_or("", String::as_str);
        let response = self.request(&["XADD", "bench", "*", "value", value]).await?;
        Ok(if response.starts_with('-') { Err(response) } else { Ok(()) })
    }

    async fn request(&mut self, words: &[&str]) -> Result<String> {
        self.out.clear();
        write!(self.out, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.out, "${}\r\n{word}\r\n", word.len())?;
        }
        self.socket.write_all(&self.out).await.context("a command was not sent")?;
        self.read.clear();
        while !is_complete(&self.read) {
            let count = self.socket.read_buf(&mut self.read).await.context("the response can't be read")?;
            ensure!(count > 0, "the connection was closed before the response");
        }
        Ok(String::from_utf8_lossy(&self.read).into_owned())
    }
}

/// Whether a response is complete: a line, or a length and its text.
fn is_complete(response: &[u8]) -> bool {
    let Some(end) = memchr::memchr(b'\n', response) else { return false };
    let Some(length) = response.strip_prefix(b"$") else { return true };
    let length = length.get(..end - 1).and_then(|digits| str::from_utf8(digits).ok()?.trim().parse::<usize>().ok());
    length.is_none_or(|length| response.len() >= end + 1 + length + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_complete_with_its_last_byte() {
        for whole in ["+OK\r\n", ":17\r\n", "-ERR no\r\n", "$5\r\n1-0-0\r\n", "$-1\r\n"] {
            for end in 0..whole.len() {
                assert!(!is_complete(&whole.as_bytes()[..end]), "{end} of {whole:?}");
            }
            assert!(is_complete(whole.as_bytes()), "{whole:?}");
        }
    }
}
