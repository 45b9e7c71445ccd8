//! The files of deploy/docker and deploy/kubernetes, as far as they can be checked without running containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use repl::config::{Fallback, SETTINGS};
use repl::testing::duration;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::program::{repl, run_command};
use crate::support::repository::read;

/// The time that a shutdown may take beyond the drain window, in which streams move to other nodes.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(30);

/// The documents of a YAML file.
fn yaml(path: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(&read(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The objects of these kinds in a Kubernetes manifest.
fn objects<const N: usize>(file: &str, kinds: [&str; N]) -> [Value; N] {
    let documents = yaml(&format!("deploy/kubernetes/{file}"));
    kinds.map(|kind| documents.iter().find(|document| document["kind"] == kind).expect("one of each kind").clone())
}

/// The arguments of all instructions with this name in the last stage of the Dockerfile.
fn instructions(name: &str) -> Vec<String> {
    let text = read("deploy/docker/Dockerfile").replace("\\\n", "");
    let stage = text.rsplit_once("\nFROM ").expect("a last stage").1;
    let begin = format!("{name} ");
    stage.lines().filter_map(|line| line.strip_prefix(&begin)).map(str::to_owned).collect()
}

/// The environment of a container: that of the image, and its own.
fn variables(own: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let image = instructions("ENV");
    let image = image.iter().flat_map(|line| line.split_whitespace()).filter_map(|pair| pair.split_once('='));
    let image = image.map(|(name, value)| (name.to_owned(), value.to_owned()));
    image.chain(own).collect()
}

/// Asserts that the settings are valid. Files that they name are created elsewhere for this.
fn check(variables: &BTreeMap<String, String>) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = repl(&["config", "check"]);
    for (name, value) in variables {
        let is_file = name.ends_with("_FILE") || name.ends_with("_DIR");
        let path = directory.path().join(name);
        if name.ends_with("_FILE") {
            fs::write(&path, "0123456789abcdef0123456789abcdef").expect("written");
        }
        command.env(name, if is_file { path.as_os_str() } else { value.as_ref() });
    }
    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{variables:?}: {text}");
}

/// The environment of a Compose service that runs the image.
fn service_variables(service: &Value) -> BTreeMap<String, String> {
    let own = service["environment"].as_object().expect("variables");
    variables(own.iter().map(|(name, value)| (name.clone(), value.as_str().expect("a string").to_owned())))
}

/// Asserts that a node in a Compose file has valid settings, a volume for its data, and enough time to shut down.
fn check_service(file: &Value, service: &Value, variables: &BTreeMap<String, String>) {
    check(variables);

    let (volume, path) = text(service, "/volumes/0").split_once(':').expect("a volume");
    assert!(file["volumes"].as_object().is_some_and(|volumes| volumes.contains_key(volume)));
    assert_eq!(path, variables["REPL_DATA_DIR"]);

    let grace = duration(text(service, "/stop_grace_period")).expect("a time");
    assert!(grace > drain_window() + SHUTDOWN_MARGIN, "{grace:?}");
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_else(|| panic!("no text at {pointer} of {value}"))
}

fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value.pointer(pointer).and_then(Value::as_array).unwrap_or_else(|| panic!("no list at {pointer} of {value}"))
}

fn default_of(field: &str) -> &'static str {
    let setting = SETTINGS.iter().find(|setting| setting.field == field).expect("a setting");
    let Fallback::Value(default) = setting.fallback else { panic!("{field} has no default") };
    default
}

fn drain_window() -> Duration {
    let time = |field| duration(default_of(field)).expect("a time");
    time("drain_window_max").max(time("drain_window"))
}

/// The default ports for clients and for nodes.
fn ports() -> [u16; 2] {
    let port = default_of("listen").parse::<SocketAddr>().expect("an address").port();
    [port, port + 1]
}

#[test]
fn the_dockerfile_matches_the_default_ports_the_settings_and_the_minimum_rust_version() {
    let exposed = instructions("EXPOSE").concat();
    assert_eq!(exposed, ports().map(|port| port.to_string()).join(" "));
    let image = variables([]);
    let known: BTreeSet<String> = SETTINGS.iter().map(|setting| setting.variable()).collect();
    assert!(image.keys().all(|name| known.contains(name)), "{image:?}");
    assert_eq!(instructions("VOLUME"), [image["REPL_DATA_DIR"].as_str()]);
    // The image listens on all interfaces, so a container must be given access rules or `REPL_INSECURE`.
    check(&variables([("REPL_INSECURE".to_owned(), "true".to_owned())]));

    let manifest = read("Cargo.toml");
    let msrv = manifest.lines().find_map(|line| line.strip_prefix("rust-version = \"")).expect("a rust-version");
    let dockerfile = read("deploy/docker/Dockerfile");
    let builder = dockerfile.split_once("FROM rust:").expect("a builder").1.split_once('-').expect("a version").0;
    let version =
        |text: &str| text.trim_end_matches('"').split('.').map(|part| part.parse().unwrap()).collect::<Vec<u32>>();
    assert!(version(builder) >= version(msrv), "the image is built with Rust {builder}, but {msrv} is required");
}

#[tokio::test]
async fn the_health_check_of_the_image_shows_whether_a_node_runs() {
    let check = instructions("HEALTHCHECK").concat();
    let (_, args) = check.split_once("CMD ").expect("a command");
    let args: Vec<String> = serde_json::from_str(args).expect("a list");
    let (program, args) = args.split_first().expect("a program");
    assert_eq!(instructions("ENTRYPOINT"), [format!("[\"{program}\"]")]);
    let copied = |line: &String| line.starts_with("--from=build ") && line.ends_with(&format!(" {program}"));
    assert!(instructions("COPY").iter().any(copied), "{program} is there");

    let mut cluster = Cluster::of(1).await;
    let data_dir = cluster.nodes[0].data_dir();
    let healthy = || repl(&[]).args(args).env("REPL_DATA_DIR", &data_dir).output().expect("it runs").status.success();
    assert!(healthy());
    cluster.nodes[0].kill();
    assert!(!healthy());
}

#[test]
fn the_nodes_of_the_compose_file_find_each_other() {
    let [file] = yaml("deploy/docker/compose.yaml").try_into().expect("one document");
    let services = file["services"].as_object().expect("services");
    let names: Vec<&str> = services.keys().map(String::as_str).collect();
    for (name, service) in services {
        let variables = service_variables(service);
        check_service(&file, service, &variables);
        assert_eq!(variables["REPL_JOIN"].split(',').collect::<Vec<_>>(), names);
        assert_eq!(variables["REPL_BOOTSTRAP_EXPECT"], names.len().to_string());
        assert_eq!(&variables["REPL_ADVERTISE_PEER"], name);
        let published = format!("{}:{}", variables["REPL_ADVERTISE"].trim_start_matches("http://"), ports()[0]);
        assert_eq!(list(service, "/ports"), [Value::from(published)]);

        let secret = text(service, "/secrets/0");
        assert!(file["secrets"].get(secret).is_some());
        assert_eq!(variables["REPL_CLUSTER_SECRET_FILE"], format!("/run/secrets/{secret}"));
        assert_eq!([text(service, "/image"), text(service, "/pull_policy")], ["repl", "never"]);
    }

    let builders: Vec<&Value> = services.values().filter(|service| service.get("build").is_some()).collect();
    assert_eq!(builders.len(), 1, "concurrent builds of one tag can fail");
    assert!(read(text(builders[0], "/build/dockerfile")).contains("FROM"));
}

#[tokio::test]
async fn the_one_node_compose_file_lets_a_backend_publish_and_a_browser_subscribe() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    let [file] = yaml("deploy/docker/compose.one-node.yaml").try_into().expect("one document");
    let service = &file["services"]["repl"];
    let app = &file["services"]["app"];

    // Compose gives both services the secret from `.env`.
    let mut variables = service_variables(service);
    assert_eq!(variables["REPL_TOKEN_SECRET"], text(app, "/environment/REPL_TOKEN_SECRET"));
    variables.insert("REPL_TOKEN_SECRET".to_owned(), SECRET.to_owned());
    check_service(&file, service, &variables);

    // The backend uses the name of the service, and the browser uses the published ports.
    let [port, _] = ports();
    let backend_host = format!("repl:{port}");
    assert_eq!(text(app, "/environment/BROKER_URL"), format!("http://{backend_host}"));
    assert_eq!(text(app, "/environment/PUBLIC_BROKER_URL"), format!("http://localhost:{port}"));
    assert_eq!(text(service, "/ports/0"), format!("127.0.0.1:{port}:{port}"));
    let origin = format!("http://localhost:{}", text(app, "/ports/0").split(':').nth(1).expect("a published port"));

    // As in the image, the node listens on all interfaces. On loopback, it would reject the backend's `Host`.
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.prepare(&["--listen", "[::]:0", "--advertise", "127.0.0.1"]);
    for (name, value) in &variables {
        cluster.nodes[0].set_variable(name, value);
    }
    cluster.nodes[0].start().await;

    let health_check: Vec<&str> = list(service, "/healthcheck/test").iter().filter_map(Value::as_str).collect();
    assert_eq!(instructions("ENTRYPOINT"), [format!("[\"{}\"]", health_check[1])]);
    let mut command = cluster.nodes[0].command(&health_check[2..]);
    command.envs(&variables);
    let health = run_command(command).await;
    assert!(health.status.success(), "{health:?}");

    let mut command = repl(&["token", "create", "--publish", "news", "--subscribe", "news"]);
    command.env("REPL_TOKEN_SECRET", SECRET);
    let token = String::from_utf8(run_command(command).await.stdout).expect("UTF-8");

    let client = &cluster.client;
    let url = cluster.url(0);
    client.wait_for_readyz(url, 200).await;
    let publish = client.publish_request(url, "news", &json!("Hello")).header("host", backend_host);
    client.send(publish.bearer_auth(token.trim())).await.expect(201);

    let subscribe = || client.request(Method::GET, &format!("{url}/sse?topic=news")).header("origin", &origin);
    client.send(subscribe()).await.expect(401);
    let stream = subscribe().bearer_auth(token.trim()).send().await.expect("a response");
    assert_eq!(stream.status(), 200);
    assert_eq!(stream.headers()["access-control-allow-origin"], origin);
}

#[test]
fn the_pods_of_the_stateful_set_find_each_other() {
    let documents = yaml("deploy/kubernetes/repl.yaml");
    let kind = |kind: &str| documents.iter().filter(|document| document["kind"] == kind).collect::<Vec<_>>();
    assert!(kind("Deployment").is_empty(), "an ephemeral node would upgrade the data format, and prevent a rollback");
    let [set] = kind("StatefulSet").try_into().expect("exactly one");
    let pod = &set["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let labels = &set["spec"]["template"]["metadata"]["labels"];
    let service = text(set, "/spec/serviceName");

    let own = |pod: &str| -> Vec<(String, String)> {
        let given = list(container, "/env").iter().filter(|variable| variable.get("value").is_some());
        let value =
            |variable: &Value| text(variable, "/value").replace("$(POD_NAME)", pod).replace("$(POD_NAMESPACE)", "shop");
        given.map(|variable| (text(variable, "/name").to_owned(), value(variable))).collect()
    };
    let replicas = set["spec"]["replicas"].as_u64().expect("a number");
    for ordinal in 0..replicas {
        let pod = format!("{}-{ordinal}", text(set, "/metadata/name"));
        let variables = variables(own(&pod));
        check(&variables);
        assert_eq!(variables["REPL_BOOTSTRAP_EXPECT"], replicas.to_string());
        assert_eq!(variables["REPL_JOIN"], service);
        assert_eq!(variables["REPL_ADVERTISE_PEER"], format!("{pod}.{service}"));
        assert_eq!(variables["REPL_ADVERTISE"], format!("http://{pod}.{service}.shop.svc:{}", ports()[0]));
    }

    let named: BTreeMap<&str, u64> = list(container, "/ports")
        .iter()
        .map(|port| (text(port, "/name"), port["containerPort"].as_u64().expect("a number")))
        .collect();
    assert_eq!(
        named,
        BTreeMap::from([("clients", ports()[0].into()), ("peers", ports()[1].into()), ("metrics", 7377)])
    );
    assert_eq!(variables(own("repl-0"))["REPL_METRICS_LISTEN"], "[::]:7377");
    let services = kind("Service");
    for service in &services {
        assert_eq!(&service["spec"]["selector"], labels);
        for port in list(service, "/spec/ports") {
            assert_ne!(text(port, "/targetPort"), "metrics", "it asks for no token");
            assert_eq!(port["port"].as_u64(), named.get(text(port, "/targetPort")).copied());
        }
    }
    let [headless] =
        services.into_iter().filter(|other| text(other, "/metadata/name") == service).collect::<Vec<_>>()[..]
    else {
        panic!("no service {service}")
    };
    assert_eq!(
        (&headless["spec"]["clusterIP"], &headless["spec"]["publishNotReadyAddresses"]),
        (&"None".into(), &true.into())
    );
    let [budget] = kind("PodDisruptionBudget").try_into().expect("exactly one");
    for selector in [&set["spec"]["selector"], &budget["spec"]["selector"]] {
        assert_eq!(&selector["matchLabels"], labels);
    }

    let reference = read("docs/reference/http.md");
    for probe in ["livenessProbe", "readinessProbe"] {
        let path = text(container, &format!("/{probe}/httpGet/path"));
        assert!(reference.contains(path), "{path} is in the reference");
        assert!(named.contains_key(text(container, &format!("/{probe}/httpGet/port"))));
    }
    let seconds = |value: &Value| Duration::from_secs(value.as_u64().expect("a number"));
    let before = seconds(&container["lifecycle"]["preStop"]["sleep"]["seconds"]);
    assert!(seconds(&pod["terminationGracePeriodSeconds"]) > before + drain_window() + SHUTDOWN_MARGIN);

    let mounted: BTreeMap<&str, &str> = list(container, "/volumeMounts")
        .iter()
        .map(|mount| (text(mount, "/name"), text(mount, "/mountPath")))
        .collect();
    let variables = variables(own("repl-0"));
    assert_eq!(mounted["data"], variables["REPL_DATA_DIR"]);
    assert_eq!(text(set, "/spec/volumeClaimTemplates/0/metadata/name"), "data");
    assert_eq!(text(pod, "/volumes/0/name"), "secrets");
    let retention = &set["spec"]["persistentVolumeClaimRetentionPolicy"];
    assert_eq!([text(retention, "/whenScaled"), text(retention, "/whenDeleted")], ["Retain", "Retain"]);
    let secret = text(pod, "/volumes/0/secret/secretName");
    let guide = read("docs/kubernetes.md");
    assert!(guide.contains(&format!("kubectl create secret generic {secret} ")), "the guide creates {secret}");
    for file in variables.iter().filter_map(|(name, value)| name.ends_with("_FILE").then_some(value)) {
        let key = file.strip_prefix(mounted["secrets"]).expect("it is mounted there").trim_start_matches('/');
        assert!(guide.contains(&format!("--from-literal={key}=")), "the guide creates {key}");
    }
}

#[test]
fn the_manifests_have_no_cluster_wide_object() {
    let namespaced = ["Service", "PodDisruptionBudget", "StatefulSet", "Deployment", "HorizontalPodAutoscaler"];
    for document in ["repl", "autoscaling"].iter().flat_map(|name| yaml(&format!("deploy/kubernetes/{name}.yaml"))) {
        assert!(namespaced.contains(&text(&document, "/kind")), "{document}");
    }
}

#[test]
fn the_chart_and_the_manifests_have_the_version_of_the_package() {
    let version = env!("CARGO_PKG_VERSION");
    let [chart] = yaml("deploy/helm/repl/Chart.yaml").try_into().expect("one document");
    assert_eq!([text(&chart, "/version"), text(&chart, "/appVersion")], [version; 2]);
    let [set] = objects("repl.yaml", ["StatefulSet"]);
    assert_eq!(text(&set, "/spec/template/spec/containers/0/image"), format!("repl:{version}"));
}

#[test]
fn ephemeral_pods_match_the_voter_pods_but_keep_no_data() {
    let [set, budget] = &objects("repl.yaml", ["StatefulSet", "PodDisruptionBudget"]);
    let [deployment, scaler, own_budget] =
        &objects("autoscaling.yaml", ["Deployment", "HorizontalPodAutoscaler", "PodDisruptionBudget"]);
    let [voter, pod] = [set, deployment].map(|owner| &owner["spec"]["template"]["spec"]);
    for key in ["securityContext", "terminationGracePeriodSeconds", "enableServiceLinks"] {
        assert_eq!(pod[key], voter[key], "{key}");
    }
    for key in ["image", "ports", "livenessProbe", "readinessProbe", "lifecycle", "securityContext", "volumeMounts"] {
        assert_eq!(pod["containers"][0][key], voter["containers"][0][key], "{key}");
    }
    assert_eq!(pod["volumes"], json!([voter["volumes"][0], { "name": "data", "emptyDir": {} }]));

    let [of_voter, own] = [voter, pod].map(|pod| {
        let given = list(pod, "/containers/0/env").iter().filter(|variable| variable.get("value").is_some());
        let value = |variable: &Value| text(variable, "/value").replace("$(POD_IP)", "fd00::7");
        variables(given.map(|variable| (text(variable, "/name").to_owned(), value(variable))))
    });
    check(&own);
    let names: BTreeSet<&str> = own.keys().chain(of_voter.keys()).map(String::as_str).collect();
    let differing: Vec<_> = names.into_iter().filter(|name| own.get(*name) != of_voter.get(*name)).collect();
    assert_eq!(differing, ["REPL_ADVERTISE", "REPL_ADVERTISE_PEER", "REPL_BOOTSTRAP_EXPECT", "REPL_EPHEMERAL"]);

    // The Services select them, and the budget of the voters doesn't.
    let labels = &deployment["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels, &deployment["spec"]["selector"]["matchLabels"]);
    assert_eq!(labels, &own_budget["spec"]["selector"]["matchLabels"]);
    assert_eq!(labels["app"], set["spec"]["template"]["metadata"]["labels"]["app"]);
    assert_eq!(text(budget, "/spec/selector/matchExpressions/0/operator"), "DoesNotExist");
    assert!(labels.get(text(budget, "/spec/selector/matchExpressions/0/key")).is_some());

    assert_eq!(text(scaler, "/spec/scaleTargetRef/name"), text(deployment, "/metadata/name"));
    assert!(deployment["spec"].get("replicas").is_none(), "`kubectl apply` would undo the autoscaler's work");
    let nodes =
        [&set["spec"]["replicas"], &scaler["spec"]["maxReplicas"]].map(|count| count.as_u64().expect("a number"));
    assert_eq!(nodes.iter().sum::<u64>(), 30);
}

#[test]
fn pod_memory_covers_the_connection_limit_and_the_autoscaler_targets_at_most_half_of_it() {
    // The worst case behind a proxy, from docs/security.md.
    const CONNECTION_KIB: u64 = 300;
    const KIB_PER_GIB: u64 = 1 << 20;
    let number = |text: &str, unit: &str| text.strip_suffix(unit).expect("the unit").parse::<u64>().expect("a number");
    let [set] = objects("repl.yaml", ["StatefulSet"]);
    let [deployment, scaler] = objects("autoscaling.yaml", ["Deployment", "HorizontalPodAutoscaler"]);
    assert_eq!(text(&scaler, "/spec/metrics/0/pods/metric/name"), "repl_http_streams");
    let target_streams = 1_000 * number(text(&scaler, "/spec/metrics/0/pods/target/averageValue"), "k");
    let connections = number(default_of("max_connections"), "");
    for owner in [set, deployment] {
        let container = &owner["spec"]["template"]["spec"]["containers"][0];
        let limit = list(container, "/env").iter().find(|variable| variable["name"] == "REPL_MAX_CONNECTIONS");
        assert_eq!(limit, None, "the variable would override a value from a file or from `envFrom`");
        let memory_gib = number(text(container, "/resources/limits/memory"), "Gi");
        assert!(KIB_PER_GIB + connections * CONNECTION_KIB <= memory_gib * KIB_PER_GIB);
        assert!(target_streams <= connections / 2);
    }
}
