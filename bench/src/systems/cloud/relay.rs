//! A TCP relay that adds latency. Unlike the kernel's `netem`, it needs neither root nor a kernel module.

use std::io::{self, Read};
use std::net::{self, Ipv4Addr, Shutdown, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::delay_line::{Chunk, DelayLine};

const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// Accepts connections until it is dropped.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    acceptor: JoinHandle<()>,
}

impl Relay {
    /// Forwards connections to `target`, and adds half of the round trip in each direction.
    pub(crate) async fn start(target: SocketAddr, round_trip: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let acceptor = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                // If the target is down, the client sees its connection close.
                let _ = connect(client, target, round_trip / 2).await;
            }
        });
        Ok(Self { address, acceptor })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

async fn connect(client: TcpStream, target: SocketAddr, delay: Duration) -> io::Result<()> {
    let client = client.into_std()?;
    let server = TcpStream::connect(target).await?.into_std()?;
    for socket in [&client, &server] {
        socket.set_nonblocking(false)?;
        socket.set_nodelay(true)?;
    }

    forward(client.try_clone()?, server.try_clone()?, delay);
    forward(server, client, delay);
    Ok(())
}

/// Starts the threads for one direction. They end with the connection.
fn forward(mut from: net::TcpStream, to: net::TcpStream, delay: Duration) {
    let (chunks, line) = DelayLine::new();
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            let (received, _) = buffer.split_at(len);
            if chunks.send(Chunk { due: Instant::now() + delay, bytes: received.to_vec() }).is_err() {
                return;
            }
        }
    });
    thread::spawn(move || line.drain_into(&to).and_then(|()| to.shutdown(Shutdown::Write)));
}
