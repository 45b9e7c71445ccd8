//! The web console's static assets, from `console/`.

use crate::http::asset::{Asset, asset};

const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// A file's name, media type and content.
type File = (&'static str, &'static str, Asset);

macro_rules! console_file {
    ($name:literal, $media_type:expr) => {
        ($name, $media_type, asset!("console/", $name))
    };
}

pub(super) const FILES: &[File] = &[
    console_file!("api.js", JAVASCRIPT),
    console_file!("chart.js", JAVASCRIPT),
    console_file!("cluster.js", JAVASCRIPT),
    console_file!("components.js", JAVASCRIPT),
    console_file!("console.css", CSS),
    console_file!("console.js", JAVASCRIPT),
    console_file!("critical.svg", "image/svg+xml"),
    console_file!("dom.js", JAVASCRIPT),
    console_file!("feed.js", JAVASCRIPT),
    console_file!("form.js", JAVASCRIPT),
    console_file!("format.js", JAVASCRIPT),
    console_file!("health.js", JAVASCRIPT),
    console_file!("home.css", CSS),
    console_file!("home.js", JAVASCRIPT),
    console_file!("icon.svg", "image/svg+xml"),
    console_file!("json.js", JAVASCRIPT),
    console_file!("load.js", JAVASCRIPT),
    console_file!("messages.js", JAVASCRIPT),
    console_file!("pages.js", JAVASCRIPT),
    console_file!("policies.js", JAVASCRIPT),
    console_file!("publish.js", JAVASCRIPT),
    console_file!("revocations.js", JAVASCRIPT),
    console_file!("revoke.js", JAVASCRIPT),
    console_file!("search.js", JAVASCRIPT),
    console_file!("series.js", JAVASCRIPT),
    console_file!("settings.js", JAVASCRIPT),
    console_file!("streams.js", JAVASCRIPT),
    console_file!("table.js", JAVASCRIPT),
    console_file!("tail.js", JAVASCRIPT),
    console_file!("theme.css", CSS),
    console_file!("theme.js", JAVASCRIPT),
    console_file!("topic.js", JAVASCRIPT),
    console_file!("topics.js", JAVASCRIPT),
    console_file!("topology.js", JAVASCRIPT),
    console_file!("user.js", JAVASCRIPT),
    console_file!("views.css", CSS),
    console_file!("warning.svg", "image/svg+xml"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_exists() {
        for (name, _, file) in FILES {
            assert!(file.read().is_ok(), "{name}");
        }
    }
}
