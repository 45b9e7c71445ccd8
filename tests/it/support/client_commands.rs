//! Runs the commands that are clients of a cluster, such as `repl pub` and `repl sub`.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use tokio::task::spawn_blocking;

use super::cluster::{Cluster, wait_until};
use super::program::{self, run_command};

/// Builds a command that runs `repl` as a client of `servers`, with empty standard input.
pub(crate) fn repl(servers: &str, args: &[&str]) -> Command {
    let mut command = program::repl(args);
    command.env("REPL_SERVER", servers).stdin(Stdio::null());
    command
}

/// Runs a command. Returns its exit code and its standard output.
pub(crate) async fn run(command: Command) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = run_command(command).await;
    eprint!("{}", String::from_utf8_lossy(&stderr));
    (status.code(), String::from_utf8(stdout).expect("UTF-8"))
}

/// Like [`run`], but writes `input` to the command's standard input.
pub(crate) async fn run_with_input(mut command: Command, input: &str) -> (Option<i32>, String) {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    // A command with invalid arguments exits without reading.
    let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());

    let output = spawn_blocking(|| child.wait_with_output()).await.expect("no panic").expect("it ends");
    (output.status.code(), String::from_utf8(output.stdout).expect("UTF-8"))
}

/// Waits until all messages are at least 1.5 s old. If its request is slow, `repl sub` may print a message from just
/// before its launch as new.
pub(crate) async fn wait_until_messages_are_old(cluster: &Cluster) {
    let recent = async || cluster.client.get(cluster.url(0), "/sse?match=**&after=1500ms&wait=0s").await.expect(200);
    wait_until("no message is recent", async || (!recent().await.text.contains("createdAt")).then_some(())).await;
}

/// Starts a server that gives the same response to every request and then closes the connection. Returns its address.
pub(crate) fn unrelated_server(response: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();

    std::thread::spawn(move || {
        for mut socket in listener.incoming().map_while(Result::ok) {
            let _ = socket.read(&mut [0; 4096]);
            // The client may have closed the connection.
            let _ = socket.write_all(response.as_bytes());
        }
    });

    address
}
