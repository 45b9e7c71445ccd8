//! Which server certificates a client accepts when it has a CA file.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::pki_types::UnixTime;

use crate::tls::authorities::Authorities;
use crate::tls::{CertificateFault, names, provider};

type Change = fn(&mut CertificateParams);

const CA: Change = |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
const NO_CA: Change = |params| params.is_ca = IsCa::ExplicitNoCa;
const PLAIN: Change = |_| {};
const EXPIRED: Change = |params| params.not_after = date_time_ymd(2001, 1, 1);

struct TestCertificate(rcgen::Certificate, Issuer<'static, KeyPair>);

fn make(name: &str, alternatives: &[&str], changes: &[Change], issuer: Option<&TestCertificate>) -> TestCertificate {
    let alternatives: Vec<_> = alternatives.iter().map(|&name| name.to_owned()).collect();
    let mut params = CertificateParams::new(alternatives).expect("names");
    let key = KeyPair::generate().expect("a key");
    params.distinguished_name.push(DnType::CommonName, name);
    changes.iter().for_each(|change| change(&mut params));
    let certificate = issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, &issuer.1));
    TestCertificate(certificate.expect("a certificate"), Issuer::new(params, key))
}

fn fault(
    own: &TestCertificate,
    intermediates: &[&TestCertificate],
    root: &TestCertificate,
) -> Option<CertificateFault> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, root.0.pem()).expect("written");
    let authorities = Authorities::read(&crate::text::Input::file(file.path())).expect("usable");

    let intermediates: Vec<_> = intermediates.iter().map(|made| made.0.der().clone()).collect();
    let algorithms = provider().signature_verification_algorithms.all;
    let verified = authorities.verify(own.0.der(), &intermediates, UnixTime::now(), algorithms);
    let named = || Ok(names::verify(own.0.der(), "db", authorities.may_constrain_names(&intermediates))?);
    verified.and_then(|()| named()).err().map(|error| CertificateFault::of(&error).expect("of a certificate"))
}

#[test]
fn a_certificate_chain_needs_valid_issuers_up_to_a_root_in_the_ca_file() {
    let chain = Some(CertificateFault::Chain);
    let validity = Some(CertificateFault::Validity);
    let no_signing: Change = |params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let for_clients: Change = |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let unknown: Change = |params| {
        params.custom_extensions = vec![CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0])];
        params.custom_extensions[0].set_criticality(true);
    };

    // `webpki` verifies ordinary server certificates, and `verify_chain` those that are marked as a CA.
    for kind in [NO_CA, CA] {
        let cases: [([&[Change]; 3], _); 11] = [
            ([&[CA], &[CA], &[]], None),
            ([&[PLAIN], &[CA], &[]], None),
            ([&[CA, EXPIRED], &[CA], &[]], validity),
            ([&[CA], &[CA, EXPIRED], &[]], validity),
            ([&[CA], &[CA], &[EXPIRED]], validity),
            ([&[NO_CA], &[CA], &[]], chain),
            ([&[CA, no_signing], &[CA], &[]], chain),
            ([&[CA], &[NO_CA], &[]], chain),
            ([&[CA], &[PLAIN], &[]], chain),
            ([&[CA], &[CA], &[for_clients]], chain),
            ([&[CA], &[CA], &[unknown]], chain),
        ];
        for (number, ([root, middle, own], expected)) in cases.into_iter().enumerate() {
            let root = make("root", &[], root, None);
            let middle = make("middle", &[], middle, Some(&root));
            let own = make("db", &[], &[&[kind], own].concat(), Some(&middle));
            assert_eq!(fault(&own, &[&root, &middle], &root), expected, "case {number}");
            assert!(fault(&own, &[], &root).is_some(), "case {number}");
            assert!(fault(&own, &[&middle, &root], &make("root", &[], &[CA], None)).is_some(), "case {number}");
        }

        let root = make("root", &[], &[CA], None);
        let upper =
            make("upper", &[], &[|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))], Some(&root));
        let lower = make("lower", &[], &[CA], Some(&upper));
        assert_eq!(fault(&make("db", &[], &[kind], Some(&upper)), &[&upper], &root), None);
        assert_eq!(fault(&make("db", &[], &[kind], Some(&lower)), &[&lower, &upper], &root), chain);

        let server = make("server", &[], &[PLAIN], Some(&root));
        assert_eq!(fault(&make("db", &[], &[kind], Some(&server)), &[], &server), chain);

        let own = make("db", &[], &[kind], None);
        let expired = make("db", &[], &[kind, EXPIRED], None);
        assert_eq!(fault(&own, &[], &own), None);
        assert_eq!(fault(&own, &[], &make("db", &[], &[kind], None)), chain);
        assert_eq!(fault(&expired, &[], &expired), validity);
    }
}

#[test]
fn a_common_name_does_not_get_around_name_constraints() {
    let constrained: Change = |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example".to_owned())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    };
    let root = make("root", &[], &[CA], None);
    let middle = make("middle", &[], &[CA, constrained], Some(&root));
    for (alternatives, kind) in [(&[][..], NO_CA), (&[], CA), (&["db"], NO_CA), (&["db"], CA)] {
        let own = make("db", alternatives, &[kind], Some(&middle));
        assert!(fault(&own, &[&middle], &root).is_some() && fault(&own, &[], &middle).is_some());
    }
}

#[test]
fn certificate_host_names_are_verified_as_in_libpq() {
    for (name, alternatives, host, expected) in [
        ("DB", &[][..], "db", true),
        ("db", &[], "other", false),
        ("db", &["other"], "db", false),
        ("db", &["127.0.0.1"], "db", true),
        ("127.0.0.1", &["db"], "127.0.0.1", true),
        ("127.0.0.1", &["127.0.0.2"], "127.0.0.1", false),
        ("x", &["db", "::1"], "::1", true),
        ("*.example", &[], "db.example", true),
        ("x", &["*.example"], "db.example", true),
        ("*.example", &[], "a.db.example", false),
        ("*.example", &[], "example", false),
        ("d*.example", &[], "db.example", false),
        ("*.0.0.1", &[], "127.0.0.1", false),
        ("project:instance", &[], "project:instance", true),
    ] {
        let own = make(name, alternatives, &[], None);
        assert_eq!(names::verify(own.0.der(), host, false).is_ok(), expected, "{name} {alternatives:?} {host}");
    }
}
