use super::*;
use crate::tls::Trust;

fn read(url: &str) -> Result<(Parameters, Vec<Host>), UrlError> {
    let parameters = Parameters::parse(url)?;
    let hosts = Host::list(&parameters)?;
    Security::of(&parameters, &hosts, None)?;
    parameters.config().and(parameters.timeout())?;
    Ok((parameters, hosts))
}

fn error(url: &str) -> String {
    let error = read(url).err().expect(url);
    format!("{error} {error:?}")
}

#[test]
fn urls_are_read_as_libpq_and_other_drivers_do() {
    for (url, password, expected) in [
        ("postgres://u:p@db/app", "p", "db 5432"),
        ("postgresql+psycopg://u:a%2F@'\\+#:@db:6432/app?pgbouncer=true", "a/@'\\+#:", "db 6432"),
        ("postgresql://u:p@[::1]:1,b/app", "p", "::1 1,b 5432"),
        ("jdbc:postgresql://db:1/app?user=u&password=p@q&port=2&ssl&loadBalanceHosts=true", "p@q", "db 2"),
        ("postgresql://u:p@localhost/app?host=/run/x", "p", "/run/x 5432"),
        ("postgresql://u:p@%2Frun%2Fx,db:1/app", "p", "/run/x 5432,db 1"),
        ("postgresql://u:p@/app", "p", "/var/run/postgresql 5432"),
        ("postgresql://u:p@/app?hostaddr=127.0.0.1,,::1&port=1", "p", "127.0.0.1 1,/var/run/postgresql 1,::1 1"),
        ("postgis://u:p@db/app?pool=5&encoding=utf8&uselibpqcompat=true&ApplicationName=a", "p", "db 5432"),
        ("ecto://:p@db?pool_size=5&username=u&database=app", "p", "db 5432"),
    ] {
        let (parameters, hosts) = read(url).expect(url);
        let config = parameters.config().expect(url);
        assert_eq!((config.get_user(), config.get_dbname()), (Some("u"), Some("app")), "{url}");
        assert_eq!(config.get_password(), Some(password.as_bytes()), "{url}");
        let hosts: Vec<_> = hosts.iter().map(|host| format!("{} {}", host.name, host.port)).collect();
        assert_eq!(hosts.join(","), expected);
    }
}

#[test]
fn connect_timeout_is_at_least_two_seconds_and_zero_or_negative_counts_as_unset() {
    for (text, seconds) in [("", None), ("0", None), ("-1", None), ("1", Some(2)), ("30", Some(30))] {
        let (parameters, _) = read(&format!("postgres://db?connect_timeout={text}")).expect(text);
        assert_eq!(parameters.timeout().expect(text), seconds.map(Duration::from_secs));
    }
}

#[test]
fn remote_databases_default_to_verified_tls_and_localhost_to_no_tls_unless_the_url_overrides_it() {
    let check = |expected: Option<Trust>, urls: &str| {
        for rest in urls.split_whitespace() {
            let (parameters, hosts) = read(&format!("postgres://{rest}")).expect(rest);
            let security = Security::of(&parameters, &hosts, None).expect(rest);
            assert_eq!(security.map(|security| security.trust), expected, "{rest}");
        }
    };

    check(None, "localhost 127.0.0.1?sslmode=prefer [::1] ?sslmode=require db?sslmode=disable db?ssl=false");
    check(
        Some(Trust::System),
        "db 192.0.2.1?sslmode=allow localhost,db localhost?hostaddr=192.0.2.1 localhost?sslmode=verify-ca
         localhost?sslrootcert=system localhost?channel_binding=require localhost?ssl=true localhost?ssl=require
         db?sslmode=require&uselibpqcompat=true db?sslaccept=strict db?sslmode=no-verify&sslrootcert=system
         db?sslmode=verify-full&sslaccept=accept_invalid_certs db?sslmode=verify-ca&sslaccept=accept_invalid_certs",
    );
    check(
        Some(Trust::Any),
        "localhost?sslmode=no-verify db?ssl=no-verify db?sslmode=require&sslaccept=accept_invalid_certs
         db?ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory",
    );

    for (checks_name, queries) in [
        (true, "& sslmode=prefer sslmode=verify-full ssl=true sslmode=require&sslaccept=strict"),
        (false, "sslmode=require sslmode=verify-ca ssl=require sslmode=no-verify"),
    ] {
        for query in queries.split(' ') {
            check(Some(Trust::File { file: Input::file("ca"), checks_name }), &format!("db?sslrootcert=ca&{query}"));
        }
    }
}

#[test]
fn a_database_url_error_names_the_invalid_parameter() {
    for pair in "colour=x sslcrl=x ssl=x sslaccept=x sslfactory=x sslcert=x connect_timeout=x port=1,2 hostaddr=::1,::1"
        .split(' ')
    {
        let error = error(&format!("postgres://u:p@db/app?{pair}"));
        assert!(error.contains(pair.split('=').next().expect("a name")), "{error}");
    }
}

#[test]
fn no_error_quotes_what_may_be_the_password() {
    for url in [
        "host=db password=secret",
        "mysql://u:secret@db",
        "postgres://u:secret/secret@db/app",
        "postgres://u:12/secret@db/app",
        "postgres://u:12?secret=secret@db/app",
        "postgres://u:a@b?secret=a&b=c@db/app",
        "postgres://u:secret%ff@db",
        "postgres://u:secret@db\npostgres://u:secret@db",
        "postgres://db?password=a&secret",
        "postgres://db?password=a&secret=b",
        "postgres://db/app&password=secret",
        "postgres://db?user=u;password=secret",
        "postgres://db?sslmode=secret",
        "postgres://db?port=secret",
        "postgres://db?sslkey=secret",
    ] {
        assert!(!error(url).contains("secret"), "{url}");
    }

    for url in ["postgres://u:1234/app", "postgres://u:a@secret?options=b@db/app"] {
        assert!(!read(url).expect(url).0.shows_hosts, "{url}");
    }
}
