//! The pages of the manual, in the order in which a reader needs them.

use crate::http::asset::{Asset, Picture, asset, picture};

/// A group of pages in the menu.
pub(super) struct Chapter {
    pub(super) title: &'static str,
    pub(super) pages: &'static [Page],
}

/// A Markdown file of the repository.
pub(super) struct Page {
    /// The URL slug. Empty for the first page.
    pub(super) name: &'static str,
    /// The title in the menu and in search results.
    pub(super) label: &'static str,
    pub(super) file: &'static str,
    pub(super) text: Asset,
}

impl Page {
    pub(super) fn url(&self) -> String {
        if self.name.is_empty() { "/docs".to_owned() } else { format!("/docs/{}", self.name) }
    }
}

macro_rules! page {
    ($name:literal, $label:literal, $file:literal) => {
        Page { name: $name, label: $label, file: $file, text: asset!($file) }
    };
}

pub(super) const HOME: Page = page!("", "Overview", "docs/README.md");

/// `docs/README.md` has the same chapters, and `ranking.js` names some of them.
pub(super) static CHAPTERS: &[Chapter] = &[
    Chapter {
        title: "Start",
        pages: &[
            HOME,
            page!("readme", "Quick start", "README.md"),
            page!("concepts", "Concepts", "docs/concepts.md"),
            page!("first-application", "Your first application", "docs/first-application.md"),
            page!("messages", "Publish and subscribe", "docs/messages.md"),
            page!("faq", "FAQ", "docs/faq.md"),
            page!("debugging", "Troubleshooting", "docs/debugging.md"),
        ],
    },
    Chapter {
        title: "Build",
        pages: &[
            page!("typescript", "TypeScript client", "clients/ts/README.md"),
            page!("python", "Python client", "clients/python/README.md"),
            page!("server", "A TypeScript backend", "docs/server.md"),
            page!("backends", "Backends", "docs/backends.md"),
            page!("lists", "Live lists", "docs/lists.md"),
            page!("model-answers", "Streaming LLM responses", "docs/answers.md"),
            page!("html", "HTML", "docs/html.md"),
            page!("access", "Authentication", "docs/access.md"),
            page!("rights", "Changing permissions", "docs/rights.md"),
            page!("documents", "Permissions per document", "docs/documents.md"),
            page!("sessions", "Sessions", "docs/sessions.md"),
            page!("presence", "Presence", "docs/presence.md"),
            page!("outbox", "Outbox", "docs/outbox.md"),
            page!("webhook", "Webhook", "docs/webhook.md"),
            page!("offline", "Offline notifications", "docs/offline.md"),
            page!("cursors", "Typing and cursors", "docs/cursors.md"),
            page!("testing", "Test your application", "docs/testing.md"),
            page!("mercure", "Mercure hub", "docs/mercure.md"),
            page!("guarantees", "Guarantees", "docs/guarantees.md"),
        ],
    },
    Chapter {
        title: "Frameworks",
        pages: &[
            page!("react", "React", "docs/frameworks/react.md"),
            page!("nextjs", "Next.js", "docs/frameworks/nextjs.md"),
            page!("vue", "Vue", "docs/frameworks/vue.md"),
            page!("svelte", "Svelte", "docs/frameworks/svelte.md"),
            page!("django", "Django", "docs/frameworks/django.md"),
            page!("fastapi", "FastAPI", "docs/frameworks/fastapi.md"),
            page!("laravel", "Laravel", "docs/frameworks/laravel.md"),
            page!("symfony", "Symfony", "docs/frameworks/symfony.md"),
        ],
    },
    Chapter {
        title: "Examples",
        pages: &[
            page!("chat", "Chat", "examples/chat/README.md"),
            page!("dashboard", "Live dashboard", "examples/dashboard/README.md"),
            page!("answers", "LLM streaming example", "examples/answers/README.md"),
        ],
    },
    Chapter {
        title: "Deploy",
        pages: &[
            page!("install", "Installation", "docs/install.md"),
            page!("configuration", "Configuration", "docs/configuration.md"),
            page!("production", "Production", "docs/production.md"),
            page!("cluster", "Cluster", "docs/cluster.md"),
            page!("sizing", "Size and scale", "docs/sizing.md"),
            page!("reverse-proxy", "Reverse proxy", "docs/reverse-proxy.md"),
            page!("security", "Security", "docs/security.md"),
        ],
    },
    Chapter {
        title: "Operate",
        pages: &[
            page!("console", "The console", "docs/console.md"),
            page!("operations", "Troubleshooting a cluster", "docs/operations.md"),
            page!("upgrading", "Upgrading", "docs/upgrading.md"),
        ],
    },
    Chapter {
        title: "Reference",
        pages: &[
            page!("http", "HTTP API", "docs/reference/http.md"),
            page!("typescript-api", "TypeScript API", "docs/reference/typescript.md"),
            page!("protocol", "Stream protocol", "docs/protocol.md"),
            page!("problems", "Error codes", "docs/reference/problems.md"),
            page!("settings", "Settings", "docs/reference/settings.md"),
            page!("limits", "Limits", "docs/reference/limits.md"),
            page!("commands", "Commands", "docs/reference/commands.md"),
            page!("output", "JSON output", "docs/reference/output.md"),
            page!("metrics", "Metrics", "docs/reference/metrics.md"),
            page!("pipe", "pipe and response", "docs/reference/pipe.md"),
            page!("database-url", "Database URL", "docs/reference/database-url.md"),
        ],
    },
    Chapter {
        title: "Evaluate",
        pages: &[
            page!("comparison", "Comparison", "docs/comparison.md"),
            page!("performance", "Performance", "docs/performance.md"),
            page!("reliability", "Reliability tests", "docs/reliability.md"),
        ],
    },
];

/// What the pages show. Each is served under the name of its file.
static PICTURES: &[Picture] = &[
    picture!("docs/console/cluster-node-down.png"),
    picture!("docs/console/cluster-outage.png"),
    picture!("docs/console/cluster-phone.png"),
    picture!("docs/console/cluster.png"),
    picture!("docs/console/load.png"),
    picture!("docs/console/streams.png"),
    picture!("docs/console/topic.png"),
    picture!("docs/console/user.png"),
    picture!("docs/images/answers.png"),
    picture!("docs/images/chat.png"),
    picture!("docs/images/concepts.svg"),
    picture!("docs/images/dashboard.png"),
    picture!("docs/images/sharding.png"),
    picture!("docs/performance/acks-per-cpu.svg"),
    picture!("docs/performance/deliveries.svg"),
    picture!("docs/performance/idle.svg"),
    picture!("docs/performance/paced-cpu.svg"),
];

pub(super) fn picture_named(name: &str) -> Option<&'static Picture> {
    PICTURES.iter().find(|picture| picture.file.rsplit('/').next() == Some(name))
}

pub(super) fn pages() -> impl Iterator<Item = &'static Page> {
    CHAPTERS.iter().flat_map(|chapter| chapter.pages)
}
