//! Whether a certificate is for a host, by the rules of libpq.

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Checks that a certificate is valid for `host`. `is_constrained` says that a CA may have name constraints. In that
/// case libpq's looser rules don't apply, since they accept names that `webpki` hasn't checked against the constraints.
pub(super) fn verify(der: &CertificateDer<'_>, host: &str, is_constrained: bool) -> Result<(), CertificateError> {
    let matches_by_web_rules = match (ParsedCertificate::try_from(der), ServerName::try_from(host)) {
        (Ok(certificate), Ok(name)) => verify_server_name(&certificate, &name).is_ok(),
        _ => false,
    };
    if matches_by_web_rules || (!is_constrained && matches_by_libpq_rules(der, host) == Some(true)) {
        Ok(())
    } else {
        Err(CertificateError::NotValidForName)
    }
}

/// Compares `host` with the certificate's alternative names. Falls back to the common name if no alternative name is of
/// the same kind as `host` (IP address or DNS name). Returns `None` if the names can't be read.
fn matches_by_libpq_rules(der: &[u8], host: &str) -> Option<bool> {
    let certificate = Certificate::from_der(der).ok()?;
    let content = certificate.tbs_certificate();
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });

    let is_host = |name: &str| {
        if name.eq_ignore_ascii_case(host) {
            return true;
        }

        // A wildcard stands for the first label of a DNS name, and never matches an IP address.
        let Some(domain) = name.strip_prefix("*.") else { return false };
        let Some((_, host_domain)) = host.split_once('.') else { return false };
        address.is_none() && !domain.is_empty() && domain.eq_ignore_ascii_case(host_domain)
    };

    let mut has_name_of_same_kind = false;
    for name in content.get_extension::<SubjectAltName>().ok()?.into_iter().flat_map(|(_, names)| names.0) {
        let (is_match, is_address) = match name {
            GeneralName::DnsName(name) => (is_host(name.as_str()), false),
            GeneralName::IpAddress(octets) => (address.as_deref() == Some(octets.as_bytes()), true),
            _ => continue,
        };
        if is_match {
            return Some(true);
        }
        has_name_of_same_kind |= is_address == address.is_some();
    }

    Some(!has_name_of_same_kind && is_host(&content.subject().common_name().ok()??.value()))
}
