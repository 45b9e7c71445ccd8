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
    /// Whether the menu indents this page as a child of the preceding top-level page.
    pub(super) is_nested: bool,
}

impl Page {
    const fn nested(self) -> Self {
        Self { is_nested: true, ..self }
    }

    pub(super) fn url(&self) -> String {
        if self.name.is_empty() { "/docs".to_owned() } else { format!("/docs/{}", self.name) }
    }
}

macro_rules! page {
    ($name:literal, $label:literal, $file:literal) => {
        Page { name: $name, label: $label, file: $file, text: asset!($file), is_nested: false }
    };
}

pub(super) const HOME: Page = page!("", "Overview", "docs/README.md");

/// The manual's table of contents. Keep it in sync with `docs/README.md`, and with the chapter titles in `ranking.js`.
pub(super) static CHAPTERS: &[Chapter] = &[
    Chapter {
        title: "Start",
        pages: &[
            HOME,
            page!("readme", "Quick start", "README.md"),
            page!("concepts", "Concepts", "docs/concepts.md"),
            page!("install", "Installation", "docs/install.md"),
            page!("first-application", "Your first application", "docs/first-application.md"),
            page!("chat", "Example applications", "examples/chat/README.md"),
            page!("dashboard", "Live dashboard", "examples/dashboard/README.md").nested(),
            page!("answers", "LLM streaming example", "examples/answers/README.md").nested(),
            page!("faq", "FAQ", "docs/faq.md"),
        ],
    },
    Chapter {
        title: "Build",
        pages: &[
            page!("messages", "Publish and subscribe", "docs/messages.md"),
            page!("access", "Authentication", "docs/access.md"),
            page!("rights", "Permissions per document", "docs/rights.md").nested(),
            page!("sessions", "Sessions", "docs/sessions.md").nested(),
            page!("identity-providers", "Identity providers", "docs/identity-providers.md").nested(),
            page!("lists", "Live lists", "docs/lists.md"),
            page!("latest", "Latest values", "docs/latest.md"),
            page!("presence", "Presence", "docs/presence.md"),
            page!("cursors", "Typing and cursors", "docs/cursors.md"),
            page!("offline", "Offline notifications", "docs/offline.md"),
            page!("model-answers", "Streaming LLM responses", "docs/answers.md"),
            page!("outbox", "PostgreSQL outbox", "docs/outbox.md"),
            page!("webhook", "Webhook", "docs/webhook.md"),
            page!("workers", "Workers", "docs/workers.md"),
            page!("testing", "Test your application", "docs/testing.md"),
            page!("debugging", "Troubleshooting", "docs/debugging.md"),
        ],
    },
    Chapter {
        title: "Your stack",
        pages: &[
            page!("typescript", "JavaScript and TypeScript", "clients/ts/README.md"),
            page!("server", "A TypeScript backend", "docs/server.md").nested(),
            page!("react", "React", "docs/frameworks/react.md").nested(),
            page!("nextjs", "Next.js", "docs/frameworks/nextjs.md").nested(),
            page!("vue", "Vue", "docs/frameworks/vue.md").nested(),
            page!("svelte", "Svelte", "docs/frameworks/svelte.md").nested(),
            page!("better-auth", "Better Auth", "docs/frameworks/better-auth.md").nested(),
            page!("python", "Python", "clients/python/README.md"),
            page!("django", "Django", "docs/frameworks/django.md").nested(),
            page!("fastapi", "FastAPI", "docs/frameworks/fastapi.md").nested(),
            page!("go", "Go", "clients/go/README.md"),
            page!("mercure", "Mercure hub", "docs/mercure.md"),
            page!("symfony", "Symfony", "docs/frameworks/symfony.md").nested(),
            page!("laravel", "Laravel", "docs/frameworks/laravel.md").nested(),
            page!("backends", "Other languages", "docs/backends.md"),
            page!("html", "htmx, Turbo, Datastar", "docs/html.md"),
        ],
    },
    Chapter {
        title: "Run",
        pages: &[
            page!("configuration", "Configuration", "docs/configuration.md"),
            page!("production", "Production", "docs/production.md"),
            page!("systemd", "The systemd service", "docs/systemd.md").nested(),
            page!("containers", "Containers", "docs/containers.md"),
            page!("kubernetes", "Kubernetes", "docs/kubernetes.md"),
            page!("cluster", "Add and remove nodes", "docs/cluster.md"),
            page!("reverse-proxy", "Reverse proxy", "docs/reverse-proxy.md"),
            page!("sizing", "Size and scale", "docs/sizing.md"),
            page!("security", "Security", "docs/security.md"),
            page!("backups", "Back up and restore", "docs/backups.md"),
            page!("upgrading", "Restart and upgrade", "docs/upgrading.md"),
            page!("monitoring", "Monitor", "docs/monitoring.md"),
            page!("console", "The console", "docs/console.md").nested(),
        ],
    },
    Chapter {
        title: "Evaluate",
        pages: &[
            page!("guarantees", "Guarantees", "docs/guarantees.md"),
            page!("reliability", "Reliability tests", "docs/reliability.md").nested(),
            page!("comparison", "Comparison", "docs/comparison.md"),
            page!("performance", "Performance", "docs/performance.md"),
        ],
    },
    Chapter {
        title: "Look up",
        pages: &[
            page!("http", "HTTP API", "docs/reference/http.md"),
            page!("protocol", "Stream protocol", "docs/reference/protocol.md").nested(),
            page!("problems", "Error codes", "docs/reference/problems.md").nested(),
            page!("typescript-api", "TypeScript API", "docs/reference/typescript.md"),
            page!("client-errors", "Client errors and limits", "docs/reference/client-errors.md").nested(),
            page!("pipe", "pipe and response", "docs/reference/pipe.md").nested(),
            page!("settings", "Settings", "docs/reference/settings.md"),
            page!("limits", "Limits", "docs/reference/limits.md"),
            page!("node", "Node behaviour", "docs/reference/node.md").nested(),
            page!("authentication", "Authentication rules", "docs/reference/authentication.md").nested(),
            page!("commands", "Commands", "docs/reference/commands.md"),
            page!("operations", "Health warnings", "docs/reference/operations.md"),
            page!("metrics", "Metrics", "docs/reference/metrics.md"),
        ],
    },
];

/// The pictures in the pages. Each is served under its file name.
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
