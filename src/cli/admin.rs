//! Client of a node's admin socket.

use std::convert::Infallible;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use super::output::pluralize;
use super::progress::{self, Progress};
use crate::api::admin::{MISSING_MESSAGES, RECENT};
use crate::api::cluster::ClusterBody;

/// How long to wait for a response. It exceeds the node's own timeout, so that the node's error arrives first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// If the data of two nodes differs, the search for the first difference takes up to a minute.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(80);

/// Long enough for a node to catch up, and then to prepare a backup of several gigabytes.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub(super) const SAVING: &str = "saving";

/// Why a request to a node failed.
#[derive(Debug, Error)]
pub(super) enum AdminError {
    #[error(
        "no node responds at {}: is it running on this machine, under this user, and with this --data-dir? This command \
         uses the node's admin socket, and not --server, REPL_SERVER or a context", path.display()
    )]
    Unreachable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the connection broke before the node responded; check the state of the cluster before you try again")]
    Connection(#[source] hyper::Error),
    #[error(
        "the backup is incomplete: the node has stopped, has met damage, or has ended the backup because it was not read for \
         too long. Its log says which"
    )]
    Incomplete(#[source] hyper::Error),
    #[error("no response within {} s; check the state of the cluster before you try again", .0.as_secs())]
    Timeout(Duration),
    #[error("can't read the response of the node")]
    Unreadable(#[source] serde_json::Error),
    /// The node has no cluster yet, because of these problems.
    #[error("the node is waiting for its cluster{}", .0.iter().flat_map(|line| ["\n  ", line]).collect::<String>())]
    Joining(Vec<String>),
    /// The node refused the request.
    #[error("{} ({})", .0.detail, .0.code)]
    Problem(ProblemDetails),
}

/// The body of an error response (RFC 9457).
#[derive(Debug, Default, Deserialize)]
pub(super) struct ProblemDetails {
    detail: String,
    code: String,
    #[serde(rename = "joinProblems")]
    join_problems: Option<Vec<String>>,
}

#[derive(Debug)]
pub(super) struct Admin {
    path: PathBuf,
    runtime: Runtime,
}

/// The body of a successful response.
#[derive(Debug)]
pub(super) struct ResponseBody {
    pub(super) text: String,
}

/// What a node says about its backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackupReport {
    /// The number of messages that the backup lacks, because the store is damaged.
    pub(super) missing_messages: u64,
    /// Whether the node had caught up with a leader.
    pub(super) is_recent: bool,
}

impl ResponseBody {
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, AdminError> {
        serde_json::from_str(&self.text).map_err(AdminError::Unreadable)
    }
}

impl Admin {
    /// Creates a client of the socket at `path`. Does not connect yet.
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        Ok(Self { path, runtime: Builder::new_current_thread().enable_all().build()? })
    }

    pub(super) fn socket_path(&self) -> &Path {
        &self.path
    }

    pub(super) fn get(&self, route: &str) -> Result<ResponseBody, AdminError> {
        self.send(Method::GET, route, Bytes::new(), RESPONSE_TIMEOUT)
    }

    pub(super) fn post(&self, route: &str, body: &Value) -> Result<ResponseBody, AdminError> {
        self.send(Method::POST, route, body.to_string().into(), RESPONSE_TIMEOUT)
    }

    pub(super) fn delete(&self, route: &str) -> Result<ResponseBody, AdminError> {
        self.send(Method::DELETE, route, Bytes::new(), RESPONSE_TIMEOUT)
    }

    /// Posts to a route that compares the data of the nodes, which takes longer than other commands.
    pub(super) fn compare_nodes(&self, route: &str) -> Result<ResponseBody, AdminError> {
        self.send(Method::POST, route, "{}".into(), VERIFY_TIMEOUT)
    }

    /// Blocks for `time`, between two polls of the node.
    pub(super) fn pause(&self, time: Duration) {
        self.runtime.block_on(async { sleep(time).await });
    }

    /// Streams a backup to `out`. While the node catches up, `progress` shows its lag.
    pub(super) fn download_backup(&self, out: impl Write, progress: &Progress) -> anyhow::Result<BackupReport> {
        self.runtime.block_on(async {
            let sent = tokio::select! {
                sent = timeout(EXPORT_TIMEOUT, self.request(Method::GET, "/backup", Bytes::new())) => sent,
                never = self.show_lag(progress), if progress.is_shown() => match never {},
            };
            let response = sent.map_err(|_| AdminError::Timeout(EXPORT_TIMEOUT))??;
            if !response.status().is_success() {
                return Err(read(response).await.expect_err("the status is no success").into());
            }

            let header = |name| response.headers().get(name)?.to_str().ok();
            let report = BackupReport {
                missing_messages: header(MISSING_MESSAGES).and_then(|count| count.parse().ok()).unwrap_or(0),
                is_recent: header(RECENT) == Some("true"),
            };

            progress.describe(SAVING);
            let mut body = response.into_body();
            let mut out = progress.counting(out);
            while let Some(frame) = body.frame().await {
                if let Ok(chunk) = frame.map_err(AdminError::Incomplete)?.into_data() {
                    out.write_all(&chunk)?;
                }
            }
            Ok(report)
        })
    }

    async fn show_lag(&self, progress: &Progress) -> Infallible {
        let lag = async || {
            let response = self.request(Method::GET, "/cluster", Bytes::new()).await.ok()?;
            let cluster: ClusterBody = read(response).await.ok()?.read().ok()?;
            cluster.nodes.iter().find(|node| node.id == cluster.node)?.lag.filter(|lag| *lag > 0)
        };
        loop {
            sleep(progress::INTERVAL).await;
            match lag().await {
                Some(lag) => progress.describe(&format!("the node is {} behind", pluralize(lag, "message"))),
                None => progress.describe(SAVING),
            }
        }
    }

    fn send(&self, method: Method, route: &str, body: Bytes, time_limit: Duration) -> Result<ResponseBody, AdminError> {
        let response = async {
            let response = async { read(self.request(method, route, body).await?).await };
            timeout(time_limit, response).await.unwrap_or(Err(AdminError::Timeout(time_limit)))
        };
        self.runtime.block_on(response)
    }

    async fn request(&self, method: Method, route: &str, body: Bytes) -> Result<Response<Incoming>, AdminError> {
        let unreachable = |source| AdminError::Unreachable { path: self.path.clone(), source };
        let stream = UnixStream::connect(&self.path).await.map_err(unreachable)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(AdminError::Connection)?;
        // The task ends with the connection, or when the runtime is dropped.
        tokio::spawn(connection);

        let request = Request::builder().method(method).uri(route).header("host", "localhost");
        let request = request.header("content-type", "application/json").body(Full::new(body));
        let request = request.expect("routes are made of numbers and fixed text");
        sender.send_request(request).await.map_err(AdminError::Connection)
    }
}

async fn read(response: Response<Incoming>) -> Result<ResponseBody, AdminError> {
    let (head, body) = response.into_parts();
    let body = body.collect().await.map_err(AdminError::Connection)?.to_bytes();
    let body = ResponseBody { text: String::from_utf8_lossy(&body).into_owned() };
    if head.status.is_success() {
        return Ok(body);
    }

    let mut problem: ProblemDetails = body.read().unwrap_or_default();
    Err(problem.join_problems.take().map_or(AdminError::Problem(problem), AdminError::Joining))
}
