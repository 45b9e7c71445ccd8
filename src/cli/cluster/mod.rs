//! `repl cluster`: shows and changes a cluster through a node's admin socket.
//!
//! Unlike in etcd, nodes are not registered in advance. They join by themselves (`--join`) and get an id, as with
//! CockroachDB, Redpanda and Consul, so there is nothing to undo if a node never starts. `repl cluster add` shows how
//! to start one.

mod table;

pub(super) use table::{role, state};

use anyhow::Context;
use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::json;

use super::admin::Admin;
use super::arguments::{command_group, switch};
use super::output::{self, CommandOutput};
use super::{EnvVars, command, exit};
use crate::api::admin::{RebalanceBody, TransferBody};
use crate::api::cluster::{ClusterBody, FormatBody};
use crate::config::Config;
use crate::domain::NodeId;

const AFTER_HELP: &str = "\
These commands connect to a node on this machine, through the admin socket in its --data-dir. You can use any node of \
the cluster.";

pub(super) fn command() -> Command {
    let node = |help: &'static str| Arg::new("node").value_name("NODE").help(help).value_parser(value_parser!(u64));
    command_group("cluster", "Show and change a cluster, through one of its nodes")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[exit::UNREACHABLE])))
        .subcommand(Command::new("status").about("Show the nodes and their state"))
        .subcommand(
            Command::new("verify").about("Check that all nodes have the same data").arg(
                node("Keep the data of the node with this id: each node that differs replaces its store with a copy, in turn")
                    .long("keep"),
            ),
        )
        .subcommand(
            Command::new("add")
                .about("Show how to start another node, which then joins automatically")
                .arg(switch("learner", "Show how to start a learner (a node that doesn't vote)"))
                .arg(switch(
                    "ephemeral",
                    "Show how to start an ephemeral node, which leaves the cluster when it stops",
                )),
        )
        .subcommand(
            Command::new("promote")
                .about("Promote a learner (a non-voting node) to a voter")
                .arg(node("Id of the learner").required(true)),
        )
        .subcommand(
            Command::new("remove")
                .about("Remove a node permanently, even if it is down. Its id is never reused")
                .arg(node("Id of the node").required(true))
                .arg(switch("force", "Remove the node even if the cluster then lacks the majority that writes need")),
        )
        .subcommand(
            Command::new("transfer-leader")
                .about("Make another node the leader")
                .arg(node("Id of the new leader, which must be a voter [default: the most up-to-date voter]")),
        )
        .subcommand(Command::new("rebalance").about("Move streams away from nodes that have more than their share"))
        .subcommand(
            Command::new("drain")
                .about("Stop a node after moving its clients to other nodes, as SIGTERM does")
                .arg(node("Id of the node [default: the node that uses --data-dir]")),
        )
        .subcommand(
            Command::new("upgrade-format")
                .about("Wait until the cluster has moved to the newest data format, or show which nodes hold that back"),
        )
        .mut_subcommands(|command| command.arg(output::argument()))
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let (name, matches) = matches.subcommand().context("a command is required")?;
    let config = Config::load_for_command(command::flags(matches), environment)?;
    let admin = Admin::new(config.admin_socket_path())?;
    let node = || matches.try_get_one::<u64>("node").ok().flatten().copied();
    let is_set = |name: &str| matches.try_get_one::<bool>(name).ok().flatten().is_some_and(|set| *set);
    let status = || admin.get("/cluster")?.read::<ClusterBody>();

    let (document, text) = match (name, node()) {
        ("add", _) => table::how_to_join(&status()?, ["ephemeral", "learner"].into_iter().find(|flag| is_set(flag))),
        ("verify", keep) => {
            let route = keep.map_or("/cluster/verify".to_owned(), |node| format!("/cluster/nodes/{node}/keep"));
            let response = admin.compare_nodes(&route)?;
            let verdict =
                if keep.is_some() { table::replacements(&response.read()?) } else { table::verdict(&response.read()?) };
            if output::is_json(matches) {
                let code = if verdict.is_ok() { exit::DONE } else { exit::FAILED };
                return Ok(CommandOutput { text: response.text + "\n", code });
            }
            return Ok(verdict?.into());
        }
        ("promote", Some(node)) => {
            admin.post(&format!("/cluster/nodes/{node}/promote"), &json!({}))?;
            (json!({ "node": node }), format!("node {node} is now a voter\n"))
        }
        ("remove", Some(node)) => {
            admin.delete(&format!("/cluster/nodes/{node}?force={}", is_set("force")))?;
            (json!({ "node": node }), format!("node {node} is removed; if it is still running, it will stop\n"))
        }
        ("transfer-leader", to) => {
            admin.post("/cluster/leader", &json!(TransferBody { to: to.map(NodeId::new) }))?;
            let leader = status()?.leader;
            let text = match leader {
                None => "there is no leader at the moment\n".to_owned(),
                Some(leader) => format!("node {leader} is the leader\n"),
            };
            (json!({ "leader": leader }), text)
        }
        ("rebalance", _) => {
            let body: RebalanceBody = admin.post("/cluster/rebalance", &json!({}))?.read()?;
            (json!(body), table::rebalancing(&body))
        }
        ("upgrade-format", _) => {
            let format: FormatBody = admin.post("/cluster/format", &json!({}))?.read()?;
            (json!(format), format!("{format}\n"))
        }
        ("drain", node) => {
            let node = match node {
                Some(node) => node,
                None => status()?.node,
            };
            admin.post(&format!("/cluster/nodes/{node}/drain"), &json!({}))?;
            (json!({ "node": node }), format!("node {node} is moving its clients to other nodes, and will then stop\n"))
        }
        _ => {
            let response = admin.get("/cluster")?;
            let cluster = response.read()?;
            return Ok(output::choose(matches, &response.text, || table::table(&cluster)).into());
        }
    };
    Ok(output::choose(matches, &document, || text).into())
}
