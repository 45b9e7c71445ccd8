//! Tests of the configuration as a whole.

use std::io::Write;

use proptest::prelude::*;

use super::*;
use crate::domain::Retention;

/// Loads a configuration. `file` is the content of the configuration file, and `args` lists variables and flags, such
/// as `NAME=value --flag=value`. Returns errors as text, with the file's path replaced by `repl.toml`.
fn try_load(file: &str, args: &str) -> Result<Config, String> {
    let mut path = tempfile::NamedTempFile::new().expect("a temporary file");
    path.write_all(file.as_bytes()).expect("written");
    let path_text = path.path().to_str().expect("an ASCII path");
    let mut flags = vec![(&CONFIG, vec![path_text.to_owned()])];
    let mut environment = Vec::new();
    for arg in args.split_whitespace() {
        let (name, value) = arg.split_once('=').expect("name=value");
        match SETTINGS.iter().find(|setting| setting.flag() == name) {
            Some(setting) => flags.push((setting, vec![value.to_owned()])),
            None => environment.push((name.into(), value.into())),
        }
    }
    Config::load(flags, environment).map_err(|error| error.to_string().replace(path_text, "repl.toml"))
}

/// Loads the settings and discards their origins, so that only values are compared.
fn settings(file: &str, args: &str) -> Config {
    Config { sources: Sources::default(), ..try_load(file, args).expect(args) }
}

#[track_caller]
fn check_refused(args: &str, expected: &str) {
    assert_eq!(try_load("", args).expect_err(args), expected);
}

#[track_caller]
fn check_warning(args: &str, expected: &str) {
    let warnings = try_load("", args).expect(args).warnings();
    assert!(warnings.iter().any(|warning| warning.contains(expected)), "{args}: {warnings:?}");
}

#[track_caller]
fn check_file_refused(file: &str, expected: &str) {
    assert_eq!(try_load(file, "").expect_err(file), expected);
}

#[test]
fn a_mercure_hub_requires_tokens_for_the_rest_of_the_api() {
    let hub = "--mercure-publisher-key-file=key --mercure-anonymous=true";
    for (others, expected) in [
        ("", true),
        ("--listen=0.0.0.0:7375", true),
        ("--listen=0.0.0.0:7375 --temporary=true", true),
        ("--temporary=true", false),
        ("--insecure=true", false),
    ] {
        assert_eq!(settings("", &format!("{hub} {others}")).requires_auth(), expected, "{others}");
    }
    let alone = "--mercure-publisher-key-file also needs --mercure-subscriber-key-file";
    check_refused("--mercure-publisher-key-file=key", alone);
}

#[test]
fn a_data_directory_that_is_overridden_with_another_gets_a_warning() {
    let file = "data-dir = '/mnt/repl'";
    let warnings = |file, args| try_load(file, args).expect(args).warnings().concat();
    let in_file =
        "line 1: `data-dir` names /mnt/repl, but --data-dir overrides it: the node keeps its data in /srv/repl";
    assert!(warnings(file, "--data-dir=/srv/repl").ends_with(in_file));
    assert!(warnings(file, "REPL_DATA_DIR=/srv/repl").contains("names /mnt/repl, but REPL_DATA_DIR overrides it"));
    assert!(warnings("", "REPL_DATA_DIR=/mnt/repl --data-dir=/srv/repl").starts_with("REPL_DATA_DIR names /mnt/repl"));

    for args in ["", "--data-dir=/mnt/repl/", "--data-dir=/srv/repl --temporary=true"] {
        assert_eq!(warnings(file, args), "", "{args}");
    }
    assert_eq!(warnings("data-dir = '/usr/bin/..'", "--data-dir=/usr"), "");
    assert_eq!(warnings("data-dir = './new'", "--data-dir=new"), "");
}

#[test]
fn a_flag_beats_a_variable_which_beats_the_file_which_beats_the_default() {
    let file = "max-messages = 3\n";
    let max_messages = |file, args| settings(file, args).max_messages;
    assert_eq!(max_messages("", ""), 1_000);
    assert_eq!(max_messages(file, ""), 3);
    assert_eq!(max_messages(file, "REPL_MAX_MESSAGES=2"), 2);
    assert_eq!(max_messages(file, "REPL_MAX_MESSAGES=2 --max-messages=1"), 1);
    assert!(!settings("auto-create = true\n", "--auto-create=false").auto_create);
}

#[test]
fn the_source_of_each_setting_is_recorded() {
    let sources =
        try_load("max-age = '1h'\nmax-bytes = 1\n", "REPL_MAX_BYTES=2 --max-messages=3").expect("valid").sources;
    let origin = |field: &str| sources.origin(SETTINGS.iter().find(|setting| setting.field == field).expect(field));
    assert_eq!(origin("max_messages"), Origin::Flag);
    assert_eq!(origin("max_bytes"), Origin::Environment);
    assert!(matches!(origin("max_age"), Origin::File { line: 1, .. }));
    assert_eq!(origin("listen"), Origin::Default);
}

#[test]
fn the_config_file_path_can_be_set_by_an_environment_variable() {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(b"max-messages = 3").expect("written");
    let variable = ("REPL_CONFIG".into(), file.path().into());
    assert_eq!(Config::load([], [variable]).expect("valid").max_messages, 3);
}

#[test]
fn a_list_from_the_environment_replaces_the_list_from_the_config_file() {
    let join = |file, args| settings(file, args).join.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(join("join = ['localhost:1', '127.0.0.1']\n", ""), ["localhost", "127.0.0.1"]);
    assert_eq!(join("join = '127.0.0.1:1'\n", "REPL_JOIN=localhost:2,[::1]:3"), ["localhost", "::1"]);
}

#[test]
fn an_empty_variable_counts_as_absent() {
    assert_eq!(settings("max-messages = 3\n", "REPL_MAX_MESSAGES=").max_messages, 3);
}

/// The least that user templates need.
const KEY_OF_USERS: &str = "--token-key-file=k --token-reject-claim=none";

#[test]
fn a_config_that_implies_token_auth_but_has_no_token_key_is_refused() {
    for (meant, fault) in [
        ("REPL_TOKEN_SECRET=", "REPL_TOKEN_SECRET: its value is empty"),
        ("REPL_TOKEN_KEY_FILE=''", "REPL_TOKEN_KEY_FILE: its value is empty"),
        ("REPL_TOKEN_JWKS_URL= --anonymous-subscribe=news", "is empty"),
        ("REPL_AUTH_URL=", "is empty"),
        ("REPL_MERCURE_PUBLISHER_KEY=", "is empty"),
        (
            "\u{feff}REPL_TOKEN_SECRET=hunter2",
            "REPL_TOKEN_SECRET: `***` is ignored, since its name begins with a byte-order",
        ),
        ("ï»¿REPL_CONFIG=repl.toml", "byte-order mark"),
        ("--token-audience=events", "`events` is for tokens"),
        ("REPL_TOKEN_ISSUER=shop", "is for tokens"),
        ("--user-subscribe=user:{sub}", "is for tokens"),
        ("--mercure-issuer=shop", "is for tokens"),
    ] {
        let error = try_load("", meant).expect_err(meant);
        assert!(error.contains(fault) && error.contains("has no key"), "{error}");
        for remedy in ["--insecure=true", "--temporary=true", KEY_OF_USERS, "--auth-url=http://localhost"] {
            try_load("", &format!("{meant} {remedy}")).expect(remedy);
        }
    }
    for harmless in ["REPL_TOKEN_AUDIENCE=", "REPL_CONFIG=", "REPL_CLUSTER_SECRET=", "REPL_TOKEN=", "\u{feff}REPL_ID=1"]
    {
        assert_eq!(try_load("", harmless).expect(harmless).warnings(), [""; 0]);
    }
}

#[test]
fn user_templates_parse_the_same_from_a_flag_a_variable_and_a_file() {
    let with_key = |file: &str, args: &str| settings(file, &format!("{KEY_OF_USERS} {args}"));
    let clean = with_key("", "--user-subscribe=user:{sub},org:{https://app.example/org}:**");
    assert_eq!(clean.user_subscribe.len(), 2);
    assert_eq!(with_key("", "REPL_USER_SUBSCRIBE='user:{sub},org:{https://app.example/org}:**,'"), clean);
    assert_eq!(with_key("user-subscribe = ['user:{sub}', 'org:{https://app.example/org}:**']", ""), clean);
    assert_eq!(with_key("user-subscribe = 'user:{ sub }, org:{https://app.example/org}:**, '", ""), clean);
}

#[test]
fn templates_that_are_unsafe_or_ineffective_are_refused_or_get_a_warning() {
    check_refused(
        "--user-publish=news,repl.a:{sub}",
        "--user-publish: `repl.a:{sub}` is not a template: not a pattern for topic names: `*` and names that start with \
         `repl.` or `$` are reserved",
    );

    check_warning("--auth-url=http://localhost --user-publish=a:{sub}", "don't apply to sessions");
    for (args, expected) in [
        ("--user-subscribe=a:{sub}:#", "`#` matches only itself"),
        ("REPL_USER_SUBSCRIBE=[a:{sub},b]", "has brackets or quotes"),
        ("--user-subscribe=a:{sub};b:{org}", "a `;` counts as a part"),
        ("--anonymous-subscribe=news;status", "a `;` counts as a part"),
    ] {
        check_warning(&format!("{KEY_OF_USERS} {args}"), expected);
    }
}

#[test]
fn several_audiences_or_issuers_come_from_an_array_and_are_never_split() {
    let audiences = |file, args| settings(file, args).token_audience.0;
    let key = "token-key-file = 'k'\n";
    let file = "token-key-file = 'k'\ntoken-audience = ['a,b', 'c']\n";
    assert_eq!(audiences(file, ""), ["a,b", "c"]);
    assert_eq!(audiences(file, "--token-audience=d,e"), ["d,e"]);
    assert_eq!(audiences(key, r#"REPL_TOKEN_AUDIENCE=["a,b","c"]"#), ["a,b", "c"]);
    assert_eq!(audiences(key, r#"REPL_TOKEN_AUDIENCE='["a"]'"#), ["a"]);
    assert_eq!(audiences(key, "REPL_TOKEN_AUDIENCE=a,b"), ["a,b"]);
    assert_eq!(settings(key, r#"REPL_TOKEN_ISSUER=["a","b"]"#).token_issuer.0, ["a", "b"]);
    check_refused(r#"REPL_TOKEN_ISSUER=["a",""]"#, "REPL_TOKEN_ISSUER: its value is not a non-empty string");

    for mistake in ["REPL_TOKEN_AUDIENCE=[]", "REPL_TOKEN_AUDIENCE=[a,b]", r#"--token-audience=["a"]"#] {
        assert_eq!(audiences(key, mistake), [mistake.split_once('=').expect("name=value").1]);
        check_warning(&format!("--token-key-file=k {mistake}"), "has brackets");
    }
}

#[test]
fn a_wrong_separator_in_a_claim_rule_or_between_audiences_gets_a_warning() {
    check_warning("--token-key-file=k --token-reject-claim=sts:pending", "write name=value");
    check_warning("--token-key-file=k --token-reject-claim=sts=pending|new", "commas separate rules");
    check_warning("--token-key-file=k REPL_TOKEN_AUDIENCE=web,mobile", "has a comma");

    let args = "--token-key-file=k --token-audience=a --token-reject-claim=cognito:groups,sub=auth0|7";
    assert_eq!(try_load("", args).expect("valid").warnings(), [""; 0]);
}

#[test]
fn rejected_claims_must_be_well_formed_and_need_a_key() {
    let with_key = |file: &str, args: &str| settings(file, &format!("--token-key-file=k {args}"));
    let clean = with_key("", "--token-reject-claim=sts=pending,client_id");
    assert_eq!(clean.token_reject_claim.len(), 2);
    assert_eq!(with_key("", "REPL_TOKEN_REJECT_CLAIM='sts=pending,client_id,'"), clean);
    assert_eq!(with_key("token-reject-claim = ['sts = pending', 'client_id']", ""), clean);

    for (args, expected) in [
        ("--token-key-file=k --token-reject-claim=", "the claim's name is missing"),
        ("--token-key-file=k --token-reject-claim=a,sts!=active", "`sts!=active` is not a rule"),
        ("--token-key-file=k --token-reject-claim=sts\u{200b}=pending", "names no claim"),
        ("--token-reject-claim=client_id", "has no key"),
        ("--token-reject-claim=client_id --auth-url=http://localhost", "has no key"),
    ] {
        let error = try_load("", args).expect_err(args);
        assert!(error.contains(expected), "{args}: {error}");
    }
    check_warning("--token-reject-claim=client_id --temporary=true", "no effect without a key");
    check_warning("--token-key-file=k --token-reject-claim=sub=*_mch", "wildcard");
}

#[test]
fn with_only_mercure_keys_an_empty_token_secret_is_accepted_since_the_api_stays_closed() {
    let hub = "--mercure-publisher-key-file=k --mercure-anonymous=true --mercure-issuer=a REPL_MERCURE_SUBSCRIBER_KEY=";
    try_load("", hub).expect("a hub alone");
    try_load("", &format!("{hub} REPL_TOKEN_SECRET=")).expect("the API is closed");
}

#[test]
fn a_variable_with_a_byte_order_mark_is_ignored_with_a_warning() {
    let config = try_load("", "\u{feff}REPL_DATA_DIR=/data").expect("valid");
    assert_eq!(config.data_dir, Config::default().data_dir);
    assert!(config.warnings().concat().starts_with("REPL_DATA_DIR is ignored"));
}

#[test]
fn debug_output_has_no_query_of_a_url() {
    let urls =
        ["token-jwks-url", "auth-url", "webhook-url"].map(|name| format!("--{name}=https://localhost/?key=hunter2"));
    let required = "--token-issuer=i --token-reject-claim=none --webhook-match=a --webhook-secret-file=s";
    let config = try_load("", &format!("{} {required}", urls.join(" "))).expect("valid");
    assert!(!format!("{config:?}").contains("hunter2"), "{config:?}");
}

#[test]
fn boolean_settings_are_parsed_case_insensitively() {
    assert!(settings("", "REPL_AUTO_CREATE=True").auto_create);
    assert!(!settings("auto-create = true", "REPL_AUTO_CREATE=FALSE").auto_create);
}

#[test]
fn malformed_policies_get_a_json_error_only_if_they_look_like_json() {
    for (policies, is_json) in [
        (r#"{"a:*":{"presence":true,}}"#, true),
        ("{'a:*':{'presence':True}}", true),
        (r#"{"a:*"={presence=}}"#, false),
    ] {
        let error = try_load("", &format!("REPL_POLICIES={policies}")).expect_err(policies);
        assert_eq!(error.contains("invalid JSON"), is_json, "{error}");
    }
}

#[test]
fn a_misleading_policy_or_pattern_causes_a_warning() {
    for (file, warning) in [
        ("[policies.'a:*']\npresence-log = 'log'", "`presence-log` gets nothing"),
        ("[policies.'user:{sub}']", "`{sub}` matches only itself"),
        ("[policies.'room:>']", "`>` matches only itself"),
        ("presence = ['a', 'room/#']", "`presence`: `#` matches only itself"),
    ] {
        let warnings = try_load(file, "").expect(file).warnings();
        assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{warnings:?}");
    }
    let sound = "max-age = '30d'\npresence = 'c++:*'\n[policies.'#rust:*']\nexpire-after = '30d'\npresence-log = 'log'";
    assert_eq!(try_load(sound, "").expect("valid").warnings(), [""; 0]);
}

#[test]
fn a_json_list_or_a_comment_in_a_variable_is_reported() {
    let load = |name: &str, value: &str| Config::load([], [(name.into(), value.into())]);
    for (name, value, mistake) in [
        ("REPL_ANONYMOUS_SUBSCRIBE", r#"["news","status"]"#, "has brackets or quotes"),
        ("REPL_PRESENCE", "[news, status]", "has brackets or quotes"),
        ("REPL_PRESENCE", "'news', 'status'", "has brackets or quotes"),
        ("REPL_PRESENCE", "news # public", "has a `#` comment"),
        ("REPL_DATA_DIR", "/data\t# the volume", "has a `#` comment"),
    ] {
        let warnings = load(name, value).expect(value).warnings().concat();
        assert!(warnings.contains(&format!("{name} {mistake}")), "{value}: {warnings}");
    }
    for (name, value, mistake) in [("REPL_PRESENCE", r#"["a:*"]"#, "brackets"), ("REPL_MAX_AGE", "1d # x", "comment")] {
        assert!(load(name, value).expect_err(value).to_string().contains(mistake), "{value}");
    }
    for (name, value) in
        [("REPL_PRESENCE", "'news, #rust'"), ("REPL_JOIN", "[::1]"), ("REPL_POLICIES", "{a = {presence = true}} # x")]
    {
        let sources = load(name, value).expect(value).sources;
        assert_eq!(SETTINGS.iter().find_map(|setting| sources.literal_syntax(setting)), None, "{value}");
    }
}

#[test]
fn the_default_settings_give_the_default_retention() {
    assert_eq!(Config::default().retention(), Retention::default());
}

#[test]
fn the_peer_address_defaults_to_the_next_port_and_to_loopback_unless_peers_authenticate() {
    let peer = |args: &str| settings("", args).peer_listen_address().to_string();
    assert_eq!(peer(""), "127.0.0.1:7376");
    assert_eq!(peer("--listen=[::1]:8000"), "[::1]:8001");
    assert_eq!(peer("--listen=127.0.0.1:0"), "127.0.0.1:0");
    assert_eq!(peer("--listen=127.0.0.1:65535"), "127.0.0.1:0");
    assert_eq!(peer("--listen=0.0.0.0:7375 --insecure=true"), "127.0.0.1:7376");
    assert_eq!(peer("--listen=10.0.0.5:7375 --insecure=true --cluster-secret-file=s"), "10.0.0.5:7376");
    let peer_tls = "--peer-tls-cert=c --peer-tls-key=k --peer-tls-ca=a";
    assert_eq!(peer(&format!("--listen=10.0.0.5:7375 --insecure=true {peer_tls}")), "10.0.0.5:7376");
    assert_eq!(peer("--peer-listen=127.0.0.1:9"), "127.0.0.1:9");
}

#[test]
fn the_advertised_address_replaces_the_bound_one() {
    let bound = "10.0.0.5:4000".parse().expect("an address");
    let everywhere = "[::]:4000".parse().expect("an address");
    let advertised = |args: &str, bound| (settings("", args).client_url(bound), settings("", args).peer_address(bound));
    let pair = |client: &str, peer: &str| (client.to_owned(), peer.to_owned());
    assert_eq!(advertised("", bound), pair("http://10.0.0.5:4000", "10.0.0.5:4000"));
    assert_eq!(advertised("", everywhere), pair("http://127.0.0.1:4000", "127.0.0.1:4000"));
    assert_eq!(
        advertised("--advertise=fd00::7 --advertise-peer=fd00::7", everywhere),
        pair("http://[fd00::7]:4000", "[fd00::7]:4000")
    );
    assert_eq!(advertised("--tls-cert=c --tls-key=k", bound), pair("https://10.0.0.5:4000", "10.0.0.5:4000"));
    assert_eq!(advertised("--advertise=a --tls-cert=c --tls-key=k", bound).0, "https://a:4000");
    assert_eq!(
        advertised("--advertise=https://events.example --advertise-peer=node1", bound),
        pair("https://events.example", "node1:4000")
    );
}

#[test]
fn a_maximum_age_is_rounded_up_to_whole_seconds() {
    assert_eq!(settings("", "--max-age=1500ms").retention().max_age_seconds, 2);
}

#[test]
fn an_unknown_setting_is_refused_with_a_suggestion() {
    check_file_refused("\nlisen = 'a'\n", "repl.toml, line 2: unknown setting `lisen`: did you mean `listen`?");
    check_file_refused("data_dir = 'a'", "repl.toml, line 1: unknown setting `data_dir`: did you mean `data-dir`?");
    check_file_refused("[server]\n", "repl.toml, line 1: unknown setting `server`: see `repl --help` for all settings");
    check_file_refused(
        "config = 'a'",
        "repl.toml, line 1: unknown setting `config`: a configuration file can't include another one",
    );
    check_refused("REPL_DATADIR=a", "unknown setting REPL_DATADIR in the environment: did you mean REPL_DATA_DIR?");
    check_refused(
        "REPL_JWKS_URL=a",
        "unknown setting REPL_JWKS_URL in the environment: see `repl --help` for all settings",
    );
}

#[test]
fn an_invalid_value_is_refused_with_its_location() {
    check_file_refused(
        "max-messages = 1\nlisten = 'nowhere'\n",
        "repl.toml, line 2: `listen`: `nowhere` is not an IP address and a port, such as 127.0.0.1:7375, 0.0.0.0:7375 or \
         [::1]:7375",
    );
    check_refused("REPL_MAX_MESSAGES=-1", "REPL_MAX_MESSAGES: `-1` is not a whole number, 0 or more");
    check_refused(
        "--keep-alive=15",
        "--keep-alive: `15` is not a duration with its unit, such as 500ms, 15s, 10m, 24h, 7d or 1h30m",
    );
    check_refused(
        "--max-age=1M",
        "--max-age: `1M` is ambiguous: M could mean minutes (as in 1m) or months (as in 30d)",
    );
    check_refused("--message-bytes-max=2MiB", "--message-bytes-max: `2MiB` is too large: the maximum is 1MiB");
    check_refused("--trace-ratio=1.5", "--trace-ratio: `1.5` is too large: the maximum is 1");
    check_refused("--trace-ratio=NaN", "--trace-ratio: `NaN` is not a number, such as 0.01");
    check_refused("--max-connections=0", "--max-connections: `0` is too small: the minimum is 1");
    check_refused("--insecure=maybe", "--insecure: `maybe` is neither true nor false");
    check_file_refused(
        "listen = ['127.0.0.1:1', '127.0.0.1:2']\n",
        "repl.toml, line 1: `listen`: `127.0.0.1:2` is one value too many: only one is allowed",
    );
    check_file_refused(
        "keep-alive = 2026-11-22\n",
        "repl.toml, line 1: `keep-alive` is a datetime, not a string, a number, true, false, or a list of them",
    );
    check_file_refused("a = 1\na = 2\n", "repl.toml, line 2: invalid TOML: duplicate key");
}

#[test]
fn the_settings_template_shows_the_defaults() {
    let template = template();
    assert_eq!(settings(&template, ""), Config::default());
    // Uncommenting the settings that have a default changes nothing.
    let has_default = |line: &&str| {
        let name = line.split(" = ").next().unwrap_or_default();
        let setting = SETTINGS.iter().find(|setting| format!("#{}", setting.name()) == name);
        setting.is_some_and(|setting| {
            matches!((setting.fallback, setting.kind), (Fallback::Value(_), _) | (_, Kind::Switch))
        })
    };
    let defaults: Vec<&str> = template.lines().filter(has_default).map(|line| line.trim_start_matches('#')).collect();
    assert!(defaults.len() > 20, "{defaults:?}");
    assert_eq!(settings(&defaults.join("\n"), ""), Config::default());
}

#[test]
fn all_errors_are_reported_at_once() {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(b"lisen = 'a'\nkeep-alive = 1.5\nmax-messages = 'many'\n").expect("written");
    let path = file.path().to_str().expect("an ASCII path").to_owned();
    let environment = ["REPL_DATADIR", "REPL_MAX_BYTES"].map(|name| (name.into(), "x".into()));
    let errors = Config::load_reporting_all_errors([(&CONFIG, vec![path.clone()])], environment).expect_err("wrong");
    let errors: Vec<String> = errors.iter().map(|error| error.to_string().replace(&path, "repl.toml")).collect();
    let parts =
        ["REPL_DATADIR", "line 2: `keep-alive`", "line 1: unknown setting", "line 3: `max-messages`", "REPL_MAX_BYTES"];
    assert_eq!(errors.len(), parts.len(), "{errors:?}");
    assert!(parts.iter().all(|part| errors.iter().any(|error| error.contains(part))), "{errors:?}");
}

#[test]
fn a_missing_file_is_refused() {
    let error = Config::load([(&CONFIG, vec!["/nowhere/repl.toml".to_owned()])], []).expect_err("no such file");
    assert_eq!(error.to_string(), "can't read the configuration file /nowhere/repl.toml");
}

#[test]
fn a_node_either_creates_a_cluster_or_joins_one() {
    check_refused(
        "REPL_BOOTSTRAP=1 --join=localhost",
        "REPL_BOOTSTRAP creates a cluster, but --join joins one: use --bootstrap on the first node only, and --join on the \
         others",
    );
}

#[test]
fn an_ephemeral_node_creates_no_cluster() {
    check_refused("--ephemeral=true", "--ephemeral also needs --join");
    check_refused(
        "--bootstrap-expect=3 --join=localhost REPL_EPHEMERAL=1",
        "--bootstrap-expect creates a cluster of voters, but REPL_EPHEMERAL makes this node a learner: leave out one of them",
    );
}

#[test]
fn bootstrap_expect_requires_join_and_conflicts_with_learner() {
    check_refused("--bootstrap-expect=3", "--bootstrap-expect also needs --join");
    check_refused(
        "--bootstrap-expect=3 --join=localhost REPL_LEARNER=1",
        "--bootstrap-expect creates a cluster of voters, but REPL_LEARNER makes this node a learner: leave out one of them",
    );
    check_refused("--bootstrap-expect=1 --join=localhost", "--bootstrap-expect: `1` is too small: the minimum is 2");
    assert_eq!(settings("", "--bootstrap-expect=3 --join=localhost").bootstrap_expect, Some(3));
}

#[test]
fn a_non_loopback_listen_address_requires_auth_or_the_insecure_flag() {
    check_refused(
        "REPL_LISTEN=0.0.0.0:7375",
        "REPL_LISTEN: 0.0.0.0:7375 is reachable from other machines, but clients are not authenticated: require \
         tokens (--token-key-file), listen on loopback, or use --insecure to let everyone who reaches that address publish and read",
    );
    assert!(settings("", "--listen=0.0.0.0:7375 --insecure=true").insecure);
    for auth_flag in ["--token-key-file=k", "--token-secret-file=s", "--anonymous-subscribe=public:**"] {
        assert!(settings("", &format!("--listen=0.0.0.0:7375 {auth_flag}")).requires_auth());
    }
    assert!(try_load("", "--listen=[::ffff:127.0.0.1]:1").is_ok());
}

#[test]
fn a_certificate_needs_its_key() {
    check_refused("--tls-cert=c", "--tls-cert also needs --tls-key");
    check_file_refused("tls-key = 'k'", "repl.toml, line 1: `tls-key` also needs --tls-cert");
    check_refused("--peer-tls-cert=c --peer-tls-key=k", "--peer-tls-cert also needs --peer-tls-ca");
}

#[test]
fn peers_from_other_machines_need_a_secret() {
    check_refused(
        "--peer-listen=10.0.0.5:7376 --insecure=true",
        "--peer-listen: 10.0.0.5:7376 is reachable from other machines: give every node the same --cluster-secret-file \
         (create one with `openssl rand -hex 32`) or a certificate (--peer-tls-cert), or listen for peers on loopback",
    );
    assert!(try_load("", "--peer-listen=10.0.0.5:7376 --cluster-secret-file=s").is_ok());
}

#[test]
fn joining_a_remote_host_is_refused_if_the_advertised_peer_address_is_loopback() {
    check_refused(
        "--join=node1",
        "--join: node1 is another machine, which can't reach this node at 127.0.0.1:7376: give every node the same \
         --cluster-secret-file or a certificate, and set --peer-listen to an address that the others reach",
    );
    assert!(try_load("", "--join=127.0.0.1,localhost:1,[::1]").is_ok());
    // With `--advertise-peer`, the node may listen on loopback: a tunnel may forward the advertised address to it.
    assert!(try_load("", "--join=node1 --advertise-peer=node2").is_ok());
}

#[test]
fn a_cluster_node_that_listens_on_a_wildcard_address_must_set_its_advertised_addresses() {
    let everywhere = "--listen=0.0.0.0:7375 --insecure=true --cluster-secret-file=s";
    check_refused(
        everywhere,
        "--listen: 0.0.0.0:7375 means every address of this machine: set --advertise to the one that others connect to",
    );
    check_refused(
        &format!("{everywhere} --advertise=node1"),
        "--listen: 0.0.0.0:7376 means every address of this machine: set --advertise-peer to the one that others \
         connect to",
    );
    assert!(try_load("", &format!("{everywhere} --advertise=node1 --advertise-peer=node1")).is_ok());
}

#[test]
fn the_peer_port_must_differ_from_the_client_port() {
    check_refused(
        "--peer-listen=127.0.0.1:7375",
        "--peer-listen: 127.0.0.1:7375 is already used for clients: choose another port for peers",
    );
}

#[test]
fn an_election_timeout_below_three_heartbeat_intervals_is_refused() {
    check_refused(
        "--heartbeat=1s",
        "the default of --election-timeout must be at least three times --heartbeat, or a single late heartbeat causes an election",
    );
}

proptest! {
    #[test]
    fn any_input_yields_settings_or_an_error(
        raw_values in prop::collection::vec((0..SETTINGS.len(), "\\PC{0,12}|[0-9]{1,25}(ms|d|GiB)?|\\[?[0-9a-f:.]{1,9}\\]?:?[0-9]{0,6}"), 0..4),
        name in "(REPL_)?[A-Z_]{0,12}",
    ) {
        let flags = raw_values.iter().map(|(row, text)| (&SETTINGS[*row], vec![text.clone()]));
        let environment = raw_values.iter().map(|(row, text)| (SETTINGS[*row].variable().into(), text.into()));
        let _ = Config::load(flags, []);
        let _ = Config::load([], environment.chain([(name.into(), "x".into())]));
    }
}

#[test]
fn a_key_url_needs_an_issuer_and_an_identity_provider_needs_rules_for_claims() {
    let url = "https://id.example/jwks";
    for (args, missing) in [
        (format!("--token-jwks-url={url} --token-reject-claim=none"), "--token-issuer"),
        (format!("--mercure-publisher-jwks-url={url} --mercure-anonymous=true"), "--mercure-issuer"),
        (format!("--mercure-publisher-key-file=key --mercure-subscriber-jwks-url={url}"), "--mercure-issuer"),
        (format!("--token-jwks-url={url} --token-issuer=id"), "--token-reject-claim"),
        ("--token-key-file=key --user-subscribe=user:{sub}".to_owned(), "--token-reject-claim"),
    ] {
        let error = try_load("", &args).expect_err(&args);
        assert!(error.contains(&format!("also needs {missing}")), "{error}");
        assert!(settings("", &format!("{args} {missing}=none")).rejected_claims().is_empty());
    }
}

#[test]
fn the_audience_none_accepts_tokens_without_an_audience() {
    let check = |audiences: &str| {
        let config = settings("", &format!("--token-key-file=key REPL_TOKEN_AUDIENCE={audiences}"));
        (config.audiences().concat(), config.is_audience_optional())
    };
    assert_eq!(check("web"), ("web".to_owned(), false));
    assert_eq!(check(r#"["none","web"]"#), ("web".to_owned(), true));
    assert_eq!(check("none"), (String::new(), true));
}

#[test]
fn the_service_refuses_settings_that_name_another_data_directory() {
    for (file, variable) in [("data-dir = '/srv/repl'", ""), ("", "REPL_DATA_DIR=/srv/repl")] {
        let error = try_load(file, &format!("{variable} --data-dir=/var/lib/repl")).expect_err("it would start empty");
        assert!(error.contains("names /srv/repl") && error.contains("mount your volume"), "{error}");
    }
    for flag in ["--data-dir=/var/lib/repl", "--data-dir=/mnt/snapshot/var/lib/repl"] {
        settings("data-dir = '/var/lib/repl'", flag);
    }
}

#[test]
fn a_declared_age_of_zero_is_refused() {
    let error = try_load("[policies.room]\nmax-age = '0s'", "").expect_err("it would delete every message");
    assert!(error.contains("max-messages = 0"), "{error}");
}
