//! The routes of the API, a file for each resource.

pub(crate) mod admin;
pub(crate) mod cluster;
pub(crate) mod cursor;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod matching_topics;
pub(crate) mod messages;
pub(crate) mod metrics_page;
pub(crate) mod openapi;
pub(crate) mod policies;
pub(crate) mod polling;
pub(crate) mod presence;
pub(crate) mod publish;
pub(crate) mod publishes;
pub(crate) mod recheck_interval;
pub(crate) mod revocations;
pub(crate) mod start_position;
pub(crate) mod streams;
pub(crate) mod subscribe;
pub(crate) mod tickets;
pub(crate) mod topics;
mod unknown_parameters;
mod users;
mod webhook;

use std::sync::Arc;

use axum::routing::{MethodRouter, get, post};

use super::App;

/// The routes of the API, without those of the console and the manual.
pub(crate) fn routes() -> [(&'static str, MethodRouter<Arc<App>>); 24] {
    [
        (
            "/topics",
            get(topics::list).post(topics::create).patch(matching_topics::change).delete(matching_topics::delete),
        ),
        ("/topics/{topic}", get(topics::get).post(publish::publish).patch(topics::change).delete(topics::delete)),
        ("/topics/{topic}/messages", get(history::page)),
        ("/topics/{topic}/presence", get(presence::topic_presence)),
        ("/topics/{topic}/occupancy", get(presence::subscriber_count)),
        ("/topics/{topic}/sse", get(subscribe::stream_one_topic)),
        ("/messages", post(messages::publish)),
        ("/publishes", post(publishes::publish)),
        ("/policies", get(policies::list)),
        ("/policies/{pattern}", get(policies::get).put(policies::set).delete(policies::delete)),
        ("/users/{user}", get(users::get)),
        ("/users/{user}/presence", get(presence::user_presence)),
        ("/sse", get(polling::stream_or_buffering_check)),
        ("/cursor", get(cursor::get)),
        ("/streams", get(streams::list)),
        ("/tickets", post(tickets::create)),
        ("/revocations", post(revocations::create).get(revocations::list).delete(revocations::lift)),
        ("/cluster", get(cluster::get)),
        ("/cluster/nodes", get(cluster::list)),
        ("/cluster/streams", get(streams::list_all)),
        ("/livez", get(health::live)),
        ("/readyz", get(health::ready)),
        ("/metrics", get(metrics_page::page)),
        ("/openapi.json", get(openapi::document)),
    ]
}
