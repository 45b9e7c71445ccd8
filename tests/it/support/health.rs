//! Waits for the findings (health warnings) that a node reports.

use serde_json::Value;

use super::cluster::{Client, Cluster, wait_until};
use super::program::{repl, run_command};

/// A node whose view of the cluster's health a test checks, and the token to query it with.
pub(crate) struct Observer<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) node: usize,
    pub(crate) token: &'a str,
}

/// Observes a node that requires no token.
pub(crate) fn at(cluster: &Cluster, node: usize) -> Observer<'_> {
    Observer { cluster, node, token: "unused" }
}

impl Observer<'_> {
    /// Waits until `/cluster`, the log, the metrics and `repl check` all report a fault. Returns the `health` object
    /// of `/cluster`.
    pub(crate) async fn wait_for_fault(&self, code: &str, status: &str, text: &str, advice: &str) -> Value {
        let has_text_and_advice = |line: &str| line.contains(text) && line.contains(advice);
        let (exit_code, level) = if status == "critical" { (2, " ERROR ") } else { (1, " WARN ") };

        let health = wait_until(&format!("/cluster says: {text}"), async || {
            let health = self.json("/cluster").await["health"].take();
            let matches = |finding: &&Value| {
                finding["code"] == code && finding["status"] == status && has_text_and_advice(&finding.to_string())
            };
            let finding = health["findings"].as_array()?.iter().find(matches)?;

            // The finding must link to a section that exists in the manual.
            let (page, section) = finding["help"].as_str()?.split_once('#')?;
            assert!(self.get(&format!("/docs/{page}")).await.contains(&format!("id=\"{section}\"")), "{finding}");

            (health["status"] == status).then_some(health)
        })
        .await;

        let is_logged = || self.log().lines().any(|line| line.contains(level) && has_text_and_advice(line));
        wait_until(&format!("the log says: {text}"), async || is_logged().then_some(())).await;

        wait_until(&format!("the metrics have {code}"), async || {
            let metrics = self.get("/metrics").await;
            let series = [format!("repl_health_finding{{code=\"{code}\""), format!("repl_health_status {exit_code}")];
            series.iter().all(|series| metrics.contains(series)).then_some(())
        })
        .await;

        wait_until(&format!("repl check says: {text}"), async || {
            let mut check = repl(&["check", "--server", self.cluster.url(self.node)]);
            check.env("REPL_TOKEN", self.token);
            let output = run_command(check).await;
            let has_exit_code = output.status.code() == Some(exit_code);
            (has_exit_code && has_text_and_advice(&String::from_utf8_lossy(&output.stdout))).then_some(())
        })
        .await;

        health
    }

    /// Waits until the log and the console's history contain `event`, and the cluster of three nodes is healthy.
    pub(crate) async fn wait_for_recovery(&self, event: &str) {
        self.cluster.nodes[self.node].wait_for_log(event).await;
        assert!(self.get("/console/history").await.contains(event));

        let is_healthy = async || self.json("/cluster").await["health"]["summary"] == "Healthy. Can lose 1 more node.";
        wait_until("the cluster is healthy", async || is_healthy().await.then_some(())).await;
    }

    pub(crate) fn log(&self) -> String {
        self.cluster.nodes[self.node].log()
    }

    pub(crate) async fn json(&self, path: &str) -> Value {
        serde_json::from_str(&self.get(path).await).expect("JSON")
    }

    pub(crate) async fn get(&self, path: &str) -> String {
        let client = &self.cluster.client;
        let url = self.cluster.url(self.node);
        let request = client.request(reqwest::Method::GET, &format!("{url}{path}")).bearer_auth(self.token);
        client.send(request).await.expect(200).text
    }
}

/// Waits until a finding is reported or, if `is_reported` is false, until it is gone. Returns the cluster's health.
pub(crate) async fn wait_for_finding(client: &Client, node: &str, code: &str, is_reported: bool) -> Value {
    wait_until(&format!("the finding {code} is {is_reported}"), async || {
        let health = client.get(node, "/cluster").await.json()["health"].take();
        let has_finding = health["findings"].as_array()?.iter().any(|finding| finding["code"] == code);
        (has_finding == is_reported).then_some(health)
    })
    .await
}

/// Waits for the finding with this code, and returns it.
pub(crate) async fn finding(client: &Client, node: &str, code: &str) -> Value {
    let health = wait_for_finding(client, node, code, true).await;
    let mut findings = health["findings"].as_array().into_iter().flatten();
    findings.find(|finding| finding["code"] == code).expect("it is there").clone()
}

/// Waits until the node `observer` reports that another node is down for this reason.
pub(crate) async fn wait_for_down_reason(cluster: &Cluster, observer: usize, reason: &str) {
    wait_until(&format!("health says that a node {reason}"), async || {
        let down = finding(&cluster.client, cluster.url(observer), "node_down").await;
        down["text"].as_str()?.contains(reason).then_some(())
    })
    .await;
}
