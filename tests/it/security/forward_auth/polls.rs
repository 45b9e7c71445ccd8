//! A series of polls reuses a result that may not be cached.

use reqwest::Method;

use super::Site;
use crate::support::cluster::wait_until;

const CONTINUED: &str = "wait=0s&poll=1000000000000.0.0";

impl Site {
    async fn without_caching() -> Self {
        let site = Self::start().await;
        site.application.lock().headers = vec![("cache-control", "no-store")];
        site
    }

    async fn causes_call(&self, path: &str, cookie: &str) -> bool {
        let before = self.calls();
        self.send(Method::HEAD, path, &[("cookie", cookie)]).await;
        self.calls() > before
    }

    async fn poll_until_reused(&self, path: &str, cookie: &str) {
        wait_until("a poll causes no call", async || (!self.causes_call(path, cookie).await).then_some(())).await;
    }
}

#[tokio::test]
async fn an_auth_result_is_reused_only_by_follow_up_polls_with_the_same_headers_and_topics() {
    let site = Site::without_caching().await;
    let poll = format!("/sse?topic=public&{CONTINUED}");
    for cookie in ["session=nobody", "session=ada"] {
        site.poll_until_reused(&poll, cookie).await;

        assert!(site.causes_call(&poll, &format!("a=b; {cookie}")).await);
        for other in [
            "/sse?topic=public&wait=0s",
            "/sse?topic=public&wait=0s&poll=",
            "/sse?topic=public&wait=0s&poll=1000000000001.0.0",
            "/sse?topic=public&poll=1000000000000.0.0",
            &format!("{poll}&presence=public"),
            &format!("/topics/public/messages?topic=public&{CONTINUED}"),
        ] {
            assert!(site.causes_call(other, cookie).await, "{other}");
        }
    }
}

#[tokio::test]
async fn polls_stop_reusing_an_auth_result_after_a_revocation_or_a_sign_out() {
    let site = Site::without_caching().await;
    let poll = format!("/sse?topic=user:ada&{CONTINUED}");

    site.poll_until_reused(&poll, "first=ada").await;
    site.force_response(Some((401, "")));
    assert_eq!(site.publish("first=ada").await, 401);
    site.send(Method::GET, &poll, &[("cookie", "first=ada")]).await.expect(401);

    site.force_response(None);
    site.poll_until_reused(&poll, "second=ada").await;
    site.send(Method::POST, "/revocations", &[("x-api-key", "root")]).await.expect(204);
    assert!(site.causes_call(&poll, "second=ada").await);
}
