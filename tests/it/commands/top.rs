//! `repl top`, on a terminal and into a pipe.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Publisher, ReservedAddress, wait_until};
use crate::support::program::{repl, run_command};
use crate::support::terminal::Terminal;

#[tokio::test]
async fn top_switches_to_another_node_when_its_own_dies() {
    let mut cluster = Cluster::of(3).await;
    for topic in ["busy", "calm"] {
        cluster.client.ensure_topic(cluster.url(0), topic).await;
    }
    let publisher = Publisher::start(&cluster.client, cluster.urls(), "busy");
    // Only one server is given. The command learns the others from it.
    let gone = cluster.follower().await;
    let url = cluster.url(gone).to_owned();
    let mut terminal = Terminal::start(&["top", "--server", &url]);
    terminal.wait_for_screen(&[&url, "3 of 3 voters are up", "leader", " busy", " calm", "2 topics, by rate"]).await;
    assert!(!terminal.echoes());
    terminal.press("\x1b[B");
    let screen = terminal.wait_for_screen(&[" calm", "by rate"]).await;
    assert!(screen.lines().count() == 20, "{screen}");
    wait_until("the list is scrolled", async || {
        (!terminal.wait_for_screen(&[" calm"]).await.contains(" busy")).then_some(())
    })
    .await;
    terminal.press("\x1b[A\x1b[D");
    terminal.wait_for_screen(&[" busy", " calm", "2 topics, by name"]).await;

    cluster.nodes[gone].kill();
    let screen = terminal.wait_for_screen(&["down", "2 of 3 voters are up"]).await;
    assert!(!screen.contains(&format!("repl top\x1b[0m  {url}")), "{screen}");
    assert!(terminal.seen().contains("connection lost: ") && terminal.seen().contains("now connected to http://"));
    drop(publisher);

    terminal.press("q");
    assert_eq!(terminal.wait_for_exit().await, Some(0));
    assert!(terminal.echoes(), "the terminal mode is restored");
    // The previous screen is restored.
    terminal.wait_for_output("\x1b[?1049l").await;
}

#[tokio::test]
async fn top_prints_a_single_report_if_its_output_is_a_pipe() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let node = cluster.add(&["--auto-create", "--token-secret-file", &secret]).await;
    let url = cluster.nodes[node].url().to_owned();
    let run = async |args: &[&str], token: &str| {
        let mut command = repl(args);
        command.env("REPL_SERVER", &url).env("REPL_TOKEN", token.trim());
        let output = run_command(command).await;
        (output.status.code(), String::from_utf8(output.stdout).expect("UTF-8"))
    };
    let (_, operator) = run(&["token", "create", "--secret-file", &secret, "--admin"], "").await;
    let (_, publisher) = run(&["token", "create", "--secret-file", &secret, "--publish", "**"], "").await;
    for topic in ["a", "b"] {
        assert_eq!(run(&["pub", topic, "1"], &publisher).await.0, Some(0));
    }

    let (code, text) = run(&["top"], &operator).await;
    assert_eq!(code, Some(0));
    assert!(text.contains("1 of 1 voters are up") && text.contains("\tleader\tup\t0\t"), "{text}");
    assert!(text.contains("\ta\n") && text.contains("\tb\n"), "{text}");
    let (_, document) = run(&["top", "--topics", "1", "--output", "json"], &operator).await;
    let document: Value = serde_json::from_str(&document).expect("JSON");
    assert_eq!((&document["leader"], &document["topicCount"]), (&json!(1), &json!(2)));
    assert_eq!(document["topics"].as_array().map(Vec::len), Some(1));
    assert!(document["messagesPerSecond"].is_number(), "{document}");

    assert_eq!(run(&["top"], &publisher).await.0, Some(6), "it needs admin rights");
    let unused = ReservedAddress::new();
    assert_eq!(run(&["top", "--server", &unused.address], "").await.0, Some(4));
}
