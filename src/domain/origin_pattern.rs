//! Patterns for web origins, as used in settings.

/// One origin, or all subdomains of a site: `https://*.app.example`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct OriginPattern(String);

impl OriginPattern {
    /// Parses an origin in the form that browsers send. Returns `None` if a wildcard is misplaced, or covers a public
    /// suffix such as `co.uk` or `github.io`, under which anyone can register a name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let is_valid = match text.split_once("://*.") {
            Some((scheme, site)) => matches!(scheme, "http" | "https") && registrable_domain(site).is_some(),
            None => !text.contains('*'),
        };
        if is_valid { Some(Self(text.to_owned())) } else { None }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_wildcard(&self) -> bool {
        self.0.contains('*')
    }

    pub(crate) fn matches(&self, origin: &str) -> bool {
        // Ignore case, since browsers don't convert an extension's origin to lower case.
        let Some((scheme, site)) = self.0.split_once("*.") else { return self.0.eq_ignore_ascii_case(origin) };
        let Some(host) = origin.strip_prefix(scheme) else { return false };
        let is_subdomain = host.strip_suffix(site).is_some_and(|subdomain| subdomain.ends_with('.'));

        // Also require the same registered domain, since a subdomain may have another owner. For example,
        // `*.amazonaws.com` must not match `bucket.s3.amazonaws.com`, which any customer could have created.
        is_subdomain && registrable_domain(host) == registrable_domain(site)
    }
}

/// Returns the domain that the owner of `host` or `host:port` has registered, such as `shop.co.uk`. Returns `None` for
/// a public suffix, an IP address or an invalid name.
fn registrable_domain(host: &str) -> Option<&str> {
    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let in_label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let is_name = name.split('.').all(|label| !label.is_empty() && label.bytes().all(in_label)) && is_number(port);
    let top_level = name.rsplit('.').next()?;
    if !is_name || is_number(top_level) {
        return None;
    }

    if top_level == "localhost" { Some(top_level) } else { addr::parse_dns_name(name).ok()?.root() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_no_public_suffix() {
        for text in
            ["https://*.app.example", "https://*.shop.co.uk:8443", "https://*.a.github.io", "http://*.localhost:3000"]
        {
            assert!(OriginPattern::parse(text).is_some(), "{text}");
        }
        let sites = ["*.com", "*.example", "*.co.uk", "*.github.io", "*.vercel.app", "*.com.", "*.0.0.1", "*.", "*"];
        for site in sites.into_iter().chain(["*app.example", "a.*.app.example", "*.*.app.example", "*.app.example:*"]) {
            assert_eq!(OriginPattern::parse(&format!("https://{site}")), None, "{site}");
        }
    }

    #[test]
    fn a_wildcard_matches_subdomains_and_no_look_alike() {
        let matches = |pattern, origin| OriginPattern::parse(pattern).expect("a pattern").matches(origin);
        for origin in ["https://acme.app.example", "https://eu.acme.app.example", "https://xn--bcher-kva.app.example"] {
            assert!(matches("https://*.app.example", origin), "{origin}");
        }
        for origin in [
            "https://app.example",
            "https://.app.example",
            "https://otherapp.example",
            "http://acme.app.example",
            "https://acme.app.example:8443",
            "https://acme.app.example.other.example",
            "https://other.example/.app.example",
            "https://other.example#.app.example",
            "https://other.example:1.app.example",
            "https://*.app.example",
            "null",
        ] {
            assert!(!matches("https://*.app.example", origin), "{origin}");
        }
        assert!(matches("http://*.localhost:3000", "http://acme.localhost:3000"));
        assert!(!matches("https://*.amazonaws.com", "https://anyone.s3.amazonaws.com"));
    }
}
