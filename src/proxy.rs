//! HTTP proxies from environment variables, handled as curl does (`man curl`, "ENVIRONMENT").
//!
//! - `http_proxy` is read only in lower case, since a CGI server sets `HTTP_PROXY` from a request header.
//! - `https_proxy`, `all_proxy` and `no_proxy` are read in upper or lower case.
//! - Requests to this machine never go to a proxy, which would look for the server on its own machine, and see the token. With
//!   curl this requires `no_proxy`.

use std::env;

use reqwest::{ClientBuilder, NoProxy, Proxy, RequestBuilder, Response, Url};
use thiserror::Error;

use crate::dns::{HttpResolver, LOOKUP_TIMEOUT, retry_while_resolving};

/// Loopback, and the wildcard addresses.
const THIS_MACHINE: &str = "localhost,127.0.0.0/8,0.0.0.0,::1,::,::ffff:127.0.0.0/104";

/// Why a request failed. Unlike `reqwest::Error`, it doesn't print the URL, which may hold a secret.
#[derive(Debug, Error)]
#[error(transparent)]
pub(crate) struct RequestError(reqwest::Error);

impl RequestError {
    pub(crate) fn is_connect(&self) -> bool {
        self.0.is_connect()
    }
}

impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> Self {
        Self(error.without_url())
    }
}

/// Returns a builder for an HTTP client that uses the proxies from the environment.
pub(crate) fn client() -> ClientBuilder {
    let Proxies { http, https, direct } = Proxies::from_env(|name| env::var(name).ok());

    // An invalid URL is ignored, so that it doesn't keep a node from starting.
    let http = http.and_then(|url| Proxy::http(url).ok());
    let https = https.and_then(|url| Proxy::https(url).ok());
    let direct = NoProxy::from_string(&direct);
    let proxies = http.into_iter().chain(https).map(|proxy| proxy.no_proxy(direct.clone()));

    proxies.fold(direct_client(), ClientBuilder::proxy)
}

/// Returns a builder for a client that keeps its requests to `url` secret from proxies: HTTPS may be tunnelled through
/// a proxy, but plain HTTP connects directly. The plain HTTP client loads no CA certificates, so it also works on a
/// machine that has none.
pub(crate) fn confidential_client(url: &Url) -> ClientBuilder {
    if url.scheme() == "https" { client() } else { direct_client().tls_certs_only([]) }
}

fn direct_client() -> ClientBuilder {
    // `no_proxy` stops reqwest from reading the environment itself.
    reqwest::Client::builder().no_proxy().dns_resolver(HttpResolver)
}

/// Sends a request of one of these clients. A slow DNS lookup doesn't count towards the client's timeouts.
pub(crate) async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let request = request?;
    let attempt = || client.execute(request.try_clone().expect("no request has a streamed body"));
    retry_while_resolving(LOOKUP_TIMEOUT, attempt).await
}

/// Reads the body of a response. `None` if it is too large.
pub(crate) async fn body(mut response: Response, bytes_max: usize) -> Result<Option<Vec<u8>>, RequestError> {
    let mut body = Vec::new();
    while let Some(bytes) = response.chunk().await? {
        body.extend_from_slice(&bytes);
        if body.len() > bytes_max {
            return Ok(None);
        }
    }
    Ok(Some(body))
}

#[derive(Debug, Default, PartialEq)]
struct Proxies {
    http: Option<String>,
    https: Option<String>,
    /// Hosts that are reached without a proxy, separated by commas.
    direct: String,
}

impl Proxies {
    fn from_env(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first =
            |names: &[&str]| names.iter().find_map(|name| variable(name).filter(|value| !value.trim().is_empty()));
        let direct = first(&["no_proxy", "NO_PROXY"]).unwrap_or_default();
        if direct.trim() == "*" {
            return Self::default();
        }

        let all = first(&["all_proxy", "ALL_PROXY"]);
        Self {
            http: first(&["http_proxy"]).or_else(|| all.clone()),
            https: first(&["https_proxy", "HTTPS_PROXY"]).or(all),
            direct: format!("{THIS_MACHINE},{direct}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proxies for http and https, and the hosts that are reached directly in addition to this machine.
    fn from_env(variables: &[(&str, &str)]) -> (Option<String>, Option<String>, String) {
        let value = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        let Proxies { http, https, direct } = Proxies::from_env(value);
        (http, https, direct.trim_start_matches(THIS_MACHINE).trim_start_matches(',').to_owned())
    }

    #[track_caller]
    fn check(variables: &[(&str, &str)], http: &str, https: &str) {
        let some = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        assert_eq!(from_env(variables), (some(http), some(https), String::new()), "{variables:?}");
    }

    #[test]
    fn proxy_environment_variables_are_interpreted_as_in_curl() {
        check(&[], "", "");
        check(&[("http_proxy", "a")], "a", "");
        check(&[("HTTP_PROXY", "a")], "", "");
        check(&[("HTTPS_PROXY", "a")], "", "a");
        check(&[("HTTPS_PROXY", "a"), ("https_proxy", "b")], "", "b");
        check(&[("ALL_PROXY", "a")], "a", "a");
        check(&[("ALL_PROXY", "a"), ("http_proxy", "b"), ("https_proxy", "")], "b", "a");
        check(&[("ALL_PROXY", "a"), ("NO_PROXY", "*")], "", "");
    }

    #[test]
    fn the_no_proxy_variable_is_read_in_upper_or_lower_case() {
        assert_eq!(from_env(&[("NO_PROXY", "a.example"), ("no_proxy", ".b.example")]).2, ".b.example");
        assert_eq!(from_env(&[("NO_PROXY", "a.example")]).2, "a.example");
    }
}
