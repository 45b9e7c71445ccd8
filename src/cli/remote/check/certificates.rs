//! Checks when certificates expire.

use std::fmt::Display;

use jiff::Timestamp;

use super::verdict::{Finding, Level};
use crate::client::{Certificates, Server};

const DAY_SECONDS: i64 = 86_400;

/// Finds certificates of a server that have expired, or will within `days_min` days.
pub(super) fn check(server: &Server, presented: Certificates, days_min: u64, now: Timestamp) -> Vec<Finding> {
    let peer_port = format!("{server}'s peer port");
    let Certificates { of_clients: client_port_expiry, of_peers: peer_port_expiry } = presented;
    let certificates = [(server as &dyn Display, client_port_expiry), (&peer_port, peer_port_expiry)];
    let check = |(owner, expires): (&dyn Display, Option<Timestamp>)| {
        let expires = expires?;
        match u64::try_from(days_left(expires, now)) {
            Err(_) => Some(expired(owner)),
            Ok(days) if days < days_min => {
                Some(Finding::new(Level::Warning, format!("the certificate of {owner} expires at {expires}: renew it")))
            }
            Ok(_) => None,
        }
    };
    certificates.into_iter().filter_map(check).collect()
}

pub(super) fn expired(owner: &dyn Display) -> Finding {
    Finding::new(Level::Critical, format!("the certificate of {owner} has expired"))
}

/// Days until the first certificate expires, negative afterwards. `None` without certificates.
pub(super) fn days<'a>(presented: impl IntoIterator<Item = &'a Certificates>, now: Timestamp) -> Option<i64> {
    let certificates = presented.into_iter().flat_map(|presented| [presented.of_clients, presented.of_peers]);
    certificates.flatten().map(|expires| days_left(expires, now)).min()
}

fn days_left(expires: Timestamp, now: Timestamp) -> i64 {
    (expires.as_second() - now.as_second()).div_euclid(DAY_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_a_warning_before_it_expires_and_critical_afterwards() {
        let at = |hours: i64| Timestamp::from_second(1_000_000_000 + hours * 3_600).expect("a time");
        let server = Server::parse("https://a").expect("an address");
        let assert_found = |hours: [Option<i64>; 2], expected: &[(Level, &str)]| {
            let [of_clients, of_peers] = hours.map(|hours| hours.map(at));
            let found = check(&server, Certificates { of_clients, of_peers }, 2, at(0));
            let found: Vec<_> = found.iter().map(|finding| (finding.level, &*finding.text)).collect();
            assert_eq!(found, expected);
        };
        assert_found([None, None], &[]);
        assert_found([Some(48), Some(1_000)], &[]);
        let soon = "the certificate of https://a expires at 2001-09-11T00:46:40Z: renew it";
        assert_found([Some(47), None], &[(Level::Warning, soon)]);
        let expired_text = "the certificate of https://a's peer port has expired";
        assert_found([Some(48), Some(-1)], &[(Level::Critical, expired_text)]);

        let certificates = |hours: i64| Certificates { of_clients: Some(at(100)), of_peers: Some(at(hours)) };
        assert_eq!(days(&[certificates(50), certificates(25)], at(0)), Some(1));
        assert_eq!(days(&[certificates(-1)], at(0)), Some(-1));
        assert_eq!(days(&[Certificates::default()], at(0)), None);
    }
}
