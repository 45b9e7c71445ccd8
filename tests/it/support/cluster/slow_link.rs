//! A TCP proxy that delays all bytes, as the network between a user and a node does.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// The delay in each direction.
const LATENCY: Duration = Duration::from_millis(80);

/// Returns an address that leads to the target until the test ends.
pub(crate) async fn slow_link_to(target: String) -> String {
    adjustable_link_to(target, watch::channel(LATENCY).1).await
}

/// The same as [`slow_link_to`], with a delay that the test can change.
pub(crate) async fn adjustable_link_to(target: String, latency: watch::Receiver<Duration>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (from_client, to_client) = client.into_split();
            let (from_target, to_target) = TcpStream::connect(&target).await.expect("the target listens").into_split();
            tokio::spawn(delay(from_client, to_target, latency.clone()));
            tokio::spawn(delay(from_target, to_client, latency.clone()));
        }
    });
    address
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, latency: watch::Receiver<Duration>) {
    let (sender, mut in_transit) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if sender.send((Instant::now() + *latency.borrow(), buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    };
    let write = async move {
        while let Some((due, bytes)) = in_transit.recv().await {
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                break;
            }
        }
    };
    tokio::join!(read, write);
}
