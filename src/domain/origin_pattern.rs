//! Settings that name web origins.

/// One origin, or all subdomains of a site: `https://*.app.example`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct OriginPattern(String);

impl OriginPattern {
    /// Takes an origin as browsers write it. `None` if a wildcard is misplaced, or covers a public suffix such as `co.uk` or
    /// `github.io`, below which anyone can get a name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let is_valid = match text.split_once("://*.") {
            Some((scheme, site)) => matches!(scheme, "http" | "https") && registrable_domain(site).is_some(),
            None => !text.contains('*'),
        };
        is_valid.then(|| Self(text.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_wildcard(&self) -> bool {
        self.0.contains('*')
    }

    pub(crate) fn matches(&self, origin: &str) -> bool {
        // Browsers keep the case of an extension's origin.
        let Some((scheme, site)) = self.0.split_once("*.") else { return self.0.eq_ignore_ascii_case(origin) };
        // A public suffix may also lie below the site, as `s3.amazonaws.com` does.
        origin.strip_prefix(scheme).is_some_and(|host| {
            host.strip_suffix(site).is_some_and(|subdomain| subdomain.ends_with('.'))
                && registrable_domain(host) == registrable_domain(site)
        })
    }
}

/// The part of `host` or `host:port` that one owner has registered. `None` for an address, and for what is no name.
fn registrable_domain(host: &str) -> Option<&str> {
    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let in_label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let is_name = name.split('.').all(|label| !label.is_empty() && label.bytes().all(in_label)) && is_number(port);
    match name.rsplit('.').next().filter(|last| is_name && !is_number(last))? {
        last @ "localhost" => Some(last),
        _ => addr::parse_dns_name(name).ok()?.root(),
    }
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
