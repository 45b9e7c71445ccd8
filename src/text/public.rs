//! Detects values that are unsafe as secrets, because others know them or can guess them.
//!
//! A random secret must never be rejected. Each rule therefore looks for something that is very unlikely to occur by
//! chance: a long fixed string, or delimiters around readable words. A raw public key, such as the 32 bytes of Ed25519,
//! can't be distinguished from a secret.

use std::cmp::Reverse;
use std::io::{self, ErrorKind};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use thiserror::Error;

use super::pasted::{QUOTES, assigned_value, is_variable_name};

/// A kind of public value that was given instead of a secret. The error messages never quote the value, in case it is a
/// secret after all.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum PublicText {
    #[error(
        "this is a public key or a certificate, not a secret. A setting that takes public keys needs them as PEM, with the \
         lines BEGIN and END, or as JWK"
    )]
    Key,
    #[error("this is a URL or a reference to a vault that nothing has resolved, not a secret: pass what it refers to")]
    Reference,
    #[error("this is a placeholder that nothing has filled in, not a secret: replace it with a random one")]
    Placeholder,
}

/// Whether a placeholder may serve as a secret, as it often does in development.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placeholders {
    Allowed,
    Refused,
}

impl PublicText {
    /// Like [`Self::find`], but ignores a placeholder if placeholders are allowed.
    pub(crate) fn refused(secret: &[u8], placeholders: Placeholders) -> Option<Self> {
        match Self::find(secret) {
            Some(Self::Placeholder) if placeholders == Placeholders::Allowed => None,
            found => found,
        }
    }

    pub(crate) fn find(secret: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(secret);
        let text = trim_debris(assigned_value(text.trim()).unwrap_or(&text));

        if is_public_key(secret, ENCODINGS_MAX) {
            Some(Self::Key)
        } else if is_placeholder(text) || is_example(text) {
            Some(Self::Placeholder)
        } else if is_reference(text) {
            Some(Self::Reference)
        } else {
            None
        }
    }
}

impl From<PublicText> for io::Error {
    fn from(error: PublicText) -> Self {
        Self::new(ErrorKind::InvalidData, error)
    }
}

/// How many layers of base64 or hex are decoded. A key in base64 gets a second layer in a Kubernetes secret.
const ENCODINGS_MAX: u8 = 2;

/// Removes quotes, commas, whitespace and non-ASCII characters from both ends.
fn trim_debris(text: &str) -> &str {
    text.trim_matches(|letter: char| !letter.is_ascii_graphic() || QUOTES.contains(&letter) || letter == ',')
}

/// Whether `bytes` is a public key or a certificate, under at most `encodings` layers of base64 or hex. A private key
/// doesn't count, although it contains the public key.
fn is_public_key(bytes: &[u8], encodings: u8) -> bool {
    let text = String::from_utf8_lossy(bytes).replace("\\r", "").replace("\\n", "");
    let is_encoded = |decoded: Vec<u8>| is_public_key(&decoded, encodings - 1);
    is_binary_key(bytes) || is_textual_key(&text) || (encodings > 0 && decodings(&text).any(is_encoded))
}

fn is_binary_key(bytes: &[u8]) -> bool {
    match bytes {
        // A DER sequence. A private key's sequence begins with a version number, and matches none of these cases.
        [0x30, 0x82, _, _, content @ ..] | [0x30, 0x81, _, content @ ..] | [0x30, 0..=0x7f, content @ ..] => matches!(
            content,
            // The identifier of an algorithm (RFC 5280, section 4.1).
            [0x30, 5..0x20, 0x06, 3..10, 0x2a | 0x2b | 0x60, ..]
                // The version or the serial number of a certificate.
                | [0x30, 0x82, _, _, 0xa0 | 0x02, ..]
                | [0x30, 0x81, _, 0xa0 | 0x02, ..]
                // The modulus of RSA (RFC 8017, appendix A.1.1).
                | [0x02, 0x82, _, 0x01 | 0x81, 0, ..]
        ),
        // The name of an algorithm of SSH (RFC 4253, section 6.6).
        [0, 0, 0, _, name @ ..] => name.starts_with(b"ssh-") || name.starts_with(b"ecdsa-"),
        _ => false,
    }
}

/// Whether `text` is a public key in PEM, JWK, XML, OpenSSH or Standard Webhooks format. Whitespace and quotes are
/// ignored, since a shell or a web form may have changed them.
fn is_textual_key(text: &str) -> bool {
    let text = text.replace(|letter: char| letter.is_whitespace() || QUOTES.contains(&letter) || letter == '\\', "");
    let has = |markers: &[&str]| markers.iter().any(|marker| text.contains(marker));

    let is_pem = has(&["--BEGIN"]) && has(&["PUBLIC", "CERTIFICATE"]) && !has(&["PRIVATE"]);
    let is_jwk = has(&["kty:RSA", "kty:EC", "kty:OKP"]) && !has(&["{d:", ",d:"]);
    let is_xml = has(&["<Modulus>"]) && !has(&["<D>"]);
    let is_openssh = has(&["AAAAB3NzaC1", "AAAAC3NzaC1", "AAAAE2VjZHNh"]) && !has(&["PRIVATE"]);
    is_pem || is_jwk || is_xml || is_openssh || text.starts_with("whpk_")
}

/// Decodes `text` both as base64 and as hex, ignoring any separators between the digits.
fn decodings(text: &str) -> impl Iterator<Item = Vec<u8>> {
    // Start at the longest word, to skip a label such as `base64:`, which is shorter than a key's first line.
    let words = text.split(|letter: char| letter.is_whitespace() || ":,=".contains(letter));
    let longest = words.min_by_key(|word| Reverse(word.len())).and_then(|word| text.find(word));
    let text = trim_debris(text.split_at(longest.unwrap_or(0)).1).trim_start_matches("whsec_");

    let mut digits = text.replace('-', "+").replace('_', "/").into_bytes();
    digits.retain(|digit| digit.is_ascii_alphanumeric() || b"+/".contains(digit));
    digits.truncate(digits.len() / 4 * 4);

    let nibbles: Vec<_> = text.trim_start_matches("0x").chars().filter_map(|digit| digit.to_digit(16)).collect();
    let hex = nibbles.as_chunks::<2>().0.iter().map(|[high, low]| u8::try_from(high * 16 + low).ok()).collect();
    [STANDARD_NO_PAD.decode(digits).ok(), hex].into_iter().flatten()
}

/// Whether `text` only refers to a secret: it is a URL, the name of a secret at AWS, Azure, Google or HashiCorp, or a
/// ciphertext that a tool should have decrypted.
fn is_reference(text: &str) -> bool {
    const PREFIXES: [&str; 13] = [
        "arn:aws",
        "ssm:",
        "secretsmanager:",
        "@Microsoft.",
        "keyvaultref:",
        "secretref:",
        "vault:",
        "env:",
        "file:",
        "encrypted:",
        "ENC[",
        "ENC(",
        "$ANSIBLE_VAULT",
    ];

    let in_scheme = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "+-".contains(letter);
    text.split_once("://").is_some_and(|(scheme, _)| scheme.len() >= 2 && scheme.chars().all(in_scheme))
        || PREFIXES.iter().any(|prefix| text.starts_with(prefix))
        || ["/secrets/", "secret/data/"].iter().any(|path| text.contains(path))
}

/// Whether `text` is a variable or an expression that a shell or a template engine should have replaced.
pub(super) fn is_placeholder(text: &str) -> bool {
    const TEMPLATE_DELIMITERS: [(&str, &str); 10] = [
        ("${", "}"),
        ("$(", ")"),
        ("$[", "]"),
        ("{{", "}}"),
        ("<%", "%>"),
        ("#{", "}"),
        ("#{", "}#"),
        ("((", "))"),
        ("[[", "]]"),
        ("%env(", ")%"),
    ];
    // A random secret is far more likely to begin and end with these delimiters than with `TEMPLATE_DELIMITERS`, so the
    // text between them is checked more strictly.
    const SIMPLE_DELIMITERS: [(&str, &str); 6] =
        [("<", ">"), ("[", "]"), ("{", "}"), ("%", "%"), ("@", "@"), ("__", "__")];

    let inner = |(open, close): (&str, &str)| text.strip_prefix(open)?.strip_suffix(close);
    let is_plain = |name: &str| name.chars().all(|letter| letter.is_alphanumeric() || " _-.:/#".contains(letter));
    let mut embedded = text.split("${").skip(1).filter_map(|rest| rest.split_once('}'));

    let is_template = TEMPLATE_DELIMITERS
        .into_iter()
        .filter_map(inner)
        .any(|name| name.contains(' ') || is_plain(name) || is_readable(name));
    let is_delimited_name =
        SIMPLE_DELIMITERS.into_iter().filter_map(inner).any(|name| is_plain(name) && is_readable(name));
    let is_variable = text.strip_prefix('$').is_some_and(is_variable_name);
    let contains_variable = embedded.any(|(name, _)| is_variable_name(name)) && is_readable(text);
    is_template || is_delimited_name || is_variable || contains_variable
}

/// Whether `text` is a sample secret from a manual or an example file, such as Mercure's default key.
fn is_example(text: &str) -> bool {
    const PHRASES: [&str; 12] = [
        " changeme",
        " change me ",
        " changethis",
        " change this ",
        " replaceme ",
        " replace me ",
        " replace this ",
        " replace with ",
        " placeholder ",
        " secret here ",
        " goes here ",
        " a string secret at least ",
    ];

    let sentence = format!(" {} ", words(text).join(" ").to_lowercase());
    PHRASES.iter().any(|phrase| sentence.contains(phrase))
        || (sentence.starts_with(" your ") && [" secret ", " key "].iter().any(|noun| sentence.contains(noun)))
}

/// Whether at least half of `text` consists of words with three or more letters.
fn is_readable(text: &str) -> bool {
    words(text).iter().map(String::len).filter(|len| *len >= 3).sum::<usize>() * 2 >= text.len()
}

/// Splits `text` into runs of letters. In `camelCase`, a capital starts a new word.
fn words(text: &str) -> Vec<String> {
    let continues = |a: &u8, b: &u8| {
        (a.is_ascii_alphabetic() && b.is_ascii_lowercase()) || (a.is_ascii_uppercase() && b.is_ascii_uppercase())
    };
    let runs = text.as_bytes().chunk_by(continues).filter(|run| run.iter().all(u8::is_ascii_alphabetic));
    runs.map(|run| String::from_utf8_lossy(run).into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::fuzz::Target;

    /// Returns a key in the various encodings in which users save or paste it.
    fn wrappings(pem: &str) -> Vec<Vec<u8>> {
        let der = pem::parse(pem).expect("PEM").into_contents();
        let bare = STANDARD.encode(&der);
        let hex: Vec<_> = der.iter().map(|byte| format!("{byte:02x}")).collect();
        let texts = [
            pem.to_owned(),
            format!("{pem:?}"),
            pem.replace(char::is_whitespace, ""),
            form_urlencoded::byte_serialize(pem.as_bytes()).collect(),
            pem.lines().filter(|line| !line.starts_with('-')).collect::<Vec<_>>().join("\\n"),
            STANDARD.encode(pem),
            STANDARD.encode(&bare),
            URL_SAFE_NO_PAD.encode(&der),
            format!("'base64:{bare}'\r\n"),
            format!("whsec_{bare}"),
            format!("PUBLIC_KEY={bare}"),
            format!("the key {bare} of ours"),
            hex.concat(),
            hex.join(":"),
            bare,
        ];
        texts.into_iter().map(String::into_bytes).chain([der]).collect()
    }

    #[track_caller]
    fn check(texts: impl IntoIterator<Item = impl AsRef<[u8]>>, expected: Option<PublicText>) {
        for text in texts {
            assert_eq!(PublicText::find(text.as_ref()), expected, "{}", text.as_ref().escape_ascii());
        }
    }

    #[test]
    fn a_public_key_in_any_encoding_is_recognized_as_not_secret_but_a_private_key_is_not() {
        for algorithm in [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_RSA_SHA256] {
            let key = KeyPair::generate_for(algorithm).expect("a key");
            let certificate = CertificateParams::default().self_signed(&key).expect("a certificate");
            check([key.public_key_pem(), certificate.pem()].map(|pem| wrappings(&pem)).concat(), Some(PublicText::Key));
            check(wrappings(&key.serialize_pem()), None);
            if algorithm == &rcgen::PKCS_RSA_SHA256 {
                let pkcs1 = pem::encode(&pem::Pem::new("RSA PUBLIC KEY", key.public_key_raw()));
                check(wrappings(&pkcs1), Some(PublicText::Key));
            }
        }
        let jwk = r#"{"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
        let ssh = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ada@laptop";
        let xml = "<RSAKeyValue><Modulus>0vx7agoe</Modulus><Exponent>AQAB</Exponent></RSAKeyValue>";
        for key in [jwk, ssh, xml] {
            check([key.to_owned(), format!("{key:?}"), STANDARD.encode(key)], Some(PublicText::Key));
        }
        check([jwk.replace("\"x\"", "\"d\""), jwk.replace("OKP", "oct")], None);
    }

    #[test]
    fn a_reference_to_a_secret_manager_is_recognized_as_not_secret() {
        let references = [
            "op://production/x7k2mq4zj6hd3nbv5wcyt9p0ra/credential",
            "\"ref+vault://secret/repl#/token\",",
            "TOKEN_SECRET=aws-sm://production/repl",
            "https://shop.vault.azure.net/secrets/repl/4387e9f3d6e14c459867679a90fd0f79",
            "@Microsoft.KeyVault(VaultName=shop;SecretName=repl-token)",
            "arn:aws:secretsmanager:eu-west-1:000000000000:secret:repl-AbCdEf",
            "projects/1234567890/secrets/repl/versions/latest",
            "vault:secret/data/repl#token-secret",
            "ENC[AES256_GCM,data:Tr7o=,iv:1=,tag:k=,type:str]",
        ];
        check(references, Some(PublicText::Reference));
    }

    #[test]
    fn an_unexpanded_placeholder_is_recognized_as_not_secret() {
        let placeholders = [
            "${S3_V2_2026}",
            "$REPL_TOKEN_SECRET",
            "production-${SECRET_OF_THE_SITE}",
            "$(op read 'op://x7k2mq4zj6hd3nb/v5wcyt9p0r1a/k3y')",
            "${{ secrets.REPL_TOKEN_SECRET }}",
            "'{{ .Values.repl.tokenSecret | quote }}'\n",
            "{{ lookup('env', 'REPL_TOKEN_SECRET') }}",
            "{{resolve:secretsmanager:repl:SecretString:token}}",
            "<%= ENV['REPL_TOKEN_SECRET'] %>",
            "%env(resolve:MERCURE_JWT_SECRET)%",
            "%REPL_TOKEN_SECRET%",
            "#{Repl.TokenSecret}#",
            "__REPL_TOKEN_SECRET__",
            "<path:shop/repl#token>",
            "<32 random bytes from openssl rand>",
            "!ChangeThisMercureHubJWTSecretKey!",
            "CHANGE_ME_00000000000000000000000000",
            "your-super-secret-jwt-token-with-at-least-32-characters-long",
        ];
        check(placeholders, Some(PublicText::Placeholder));
    }

    #[test]
    fn a_random_secret_is_never_mistaken_for_public_text_however_it_begins() {
        let printable: Vec<u8> = (b'!'..=b'~').collect();
        let alphabets: [&[u8]; 5] = [
            b"0123456789abcdef",
            b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/",
            // The alphabet of Django's secret keys.
            b"abcdefghijklmnopqrstuvwxyz0123456789!@#$%^&*(-_=+)",
            &printable,
            &Vec::from_iter(0..=u8::MAX),
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for (alphabet, _) in alphabets.into_iter().cycle().zip(0..2_000) {
            let secret: Vec<u8> =
                (0..random.usize(32..=64)).map(|_| alphabet[random.usize(..alphabet.len())]).collect();
            check(["", "MII", "30", "$", "base64:"].map(|start| [start.as_bytes(), &secret].concat()), None);
        }
        let secrets = [
            "<9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08>",
            "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822c-${ENVIRONMENT}",
            "$(x7#k2+q!9^z4&m*1w=8r@5t-3y_6u%0i#2o+4p!6a^8s&0d)",
            "$2b$12$R9h/cIPz0gi.URNNX3kh2OPST9/PgBkqquzi.Ss7KIUgO2t0jWMUW",
            "exchange metal replacement staple vault secret",
        ];
        check(secrets, None);
    }

    #[test]
    fn fuzz_public_texts() {
        let corpus = ["MCowBQYDK2VwAyEA", "0x302a300506032b6570", "SECRET='a-${SECRET}'", "{{ é }}", "op://a"];
        let target = Target::new("public texts", corpus.map(Vec::from).to_vec());
        Target { alloc_per_input_byte: 512, iterations_divisor: 10, ..target }.run(|input| _ = PublicText::find(input));
    }
}
