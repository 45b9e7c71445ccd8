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

/// `is_constrained`: a CA may be limited to certain names. Then only those count that `webpki` has compared with the limits.
pub(super) fn verify(der: &CertificateDer<'_>, host: &str, is_constrained: bool) -> Result<(), CertificateError> {
    let is_for_web = match (ParsedCertificate::try_from(der), ServerName::try_from(host)) {
        (Ok(certificate), Ok(name)) => verify_server_name(&certificate, &name).is_ok(),
        _ => false,
    };
    if is_for_web || !is_constrained && is_for(der, host) == Some(true) {
        Ok(())
    } else {
        Err(CertificateError::NotValidForName)
    }
}

/// The common name counts unless there is an alternative name of the host's kind: an IP address, or a DNS name.
fn is_for(der: &[u8], host: &str) -> Option<bool> {
    let certificate = Certificate::from_der(der).ok()?;
    let content = certificate.tbs_certificate();
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let is_host = |name: &str| {
        let domains = name.strip_prefix("*.").zip(host.split_once('.')).filter(|_| address.is_none());
        name.eq_ignore_ascii_case(host)
            || domains.is_some_and(|(domain, (_, own))| !domain.is_empty() && domain.eq_ignore_ascii_case(own))
    };
    let mut has_own_kind = false;
    for name in content.get_extension::<SubjectAltName>().ok()?.into_iter().flat_map(|(_, names)| names.0) {
        let (is_match, is_address) = match name {
            GeneralName::DnsName(name) => (is_host(name.as_str()), false),
            GeneralName::IpAddress(octets) => (address.as_deref() == Some(octets.as_bytes()), true),
            _ => continue,
        };
        if is_match {
            return Some(true);
        }
        has_own_kind |= is_address == address.is_some();
    }
    Some(!has_own_kind && is_host(&content.subject().common_name().ok()??.value()))
}
