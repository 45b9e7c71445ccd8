//! A minimal Redis client.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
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

    /// Adds values to their streams in one pipeline.
    pub(crate) async fn publish_all(&mut self, messages: &[(String, String)]) -> Result<()> {
        for (stream, value) in messages {
            self.queue(&["XADD", stream, "*", "value", value])?;
        }
        let responses = self.exchange(messages.len()).await?;
        match responses.lines().find(|line| line.starts_with('-')) {
            Some(error) => bail!("Redis responded with {error}"),
            None => Ok(()),
        }
    }

    async fn request(&mut self, words: &[&str]) -> Result<String> {
        self.queue(words)?;
        self.exchange(1).await
    }

    fn queue(&mut self, words: &[&str]) -> Result<()> {
        write!(self.out, "*{}\r\n", words.len())?;
        for word in words {
            write!(self.out, "${}\r\n{word}\r\n", word.len())?;
        }
        Ok(())
    }

    /// Sends the queued commands, and returns their raw responses.
    async fn exchange(&mut self, commands: usize) -> Result<String> {
        self.socket.write_all(&self.out).await.context("a command was not sent")?;
        self.out.clear();
        self.read.clear();
        while skip_values(&self.read, commands).is_none() {
            let count = self.socket.read_buf(&mut self.read).await.context("the response can't be read")?;
            ensure!(count > 0, "the connection was closed before the response");
        }
        Ok(String::from_utf8_lossy(&self.read).into_owned())
    }
}

/// What follows this many values, if they are complete. Each is a line, a length and its text, or an array.
fn skip_values(mut bytes: &[u8], count: usize) -> Option<&[u8]> {
    for _ in 0..count {
        let (line, rest) = bytes.split_at(memchr::memchr(b'\n', bytes)? + 1);
        let (kind, digits) = line.split_first()?;
        let length = str::from_utf8(digits).ok().and_then(|digits| digits.trim().parse::<usize>().ok());
        bytes = match (kind, length) {
            (b'$', Some(length)) => rest.get(length + 2..)?,
            (b'*', Some(length)) => skip_values(rest, length)?,
            _ => rest,
        };
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_parsed_only_once_its_last_byte_has_arrived() {
        for whole in
            ["+OK\r\n", ":17\r\n", "-ERR no\r\n", "$5\r\n1-0-0\r\n", "$-1\r\n", "*2\r\n*1\r\n:1\r\n$1\r\na\r\n"]
        {
            for end in 0..whole.len() {
                assert!(skip_values(&whole.as_bytes()[..end], 1).is_none(), "{end} of {whole:?}");
            }
            assert!(skip_values(whole.as_bytes(), 1).is_some(), "{whole:?}");
        }
    }
}
