//! Runs every mode briefly: checks that it works and counts correctly, not how fast it is.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "clippy allows these in tests, but doesn't treat the helpers of an integration test as test code"
)]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use serde_json::{Value, json};

/// Runs the benchmark with the server that `PROGRAM` names, or the one built beside it.
fn bench(arguments: &str) -> Output {
    let bench = Path::new(env!("CARGO_BIN_EXE_repl-bench"));
    let repl = env::var_os("PROGRAM").map_or_else(|| bench.with_file_name("repl"), PathBuf::from);
    assert!(repl.is_file(), "no server at {}: test the whole workspace, or build it first", repl.display());
    let mut command = Command::new(bench);
    command.args(arguments.split(' '));
    if !arguments.contains("--repl ") {
        command.arg("--repl").arg(repl);
    }
    command.output().expect("it starts")
}

/// The rows of the report. Every system must be installed, and must work.
fn rows(arguments: &str) -> Vec<Value> {
    let Output { status, stdout, stderr } = bench(&format!("{arguments} --json"));
    assert!(status.success(), "{arguments}: {}", String::from_utf8_lossy(&stderr));
    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    assert!(report["machine"]["cores"].as_u64() > Some(0), "{report}");
    assert_eq!(report["skipped"], json!({}), "{arguments}");
    let rows = report["rows"].as_array().expect("rows");
    assert!(!rows.is_empty(), "{report}");
    rows.clone()
}

/// Adds a system that `make setup` leaves out, because it takes minutes to compile, if its program is here all the same.
fn and_if_installed(systems: &str, optional: &str) -> String {
    let peers = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("peers/bin");
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).chain([peers]).any(|folder| folder.join(optional).exists());
    if is_installed { format!("{systems},{optional}") } else { systems.to_owned() }
}

fn count(row: &Value, name: &str) -> u64 {
    row[name].as_u64().unwrap_or_else(|| panic!("no {name} in {row}"))
}

fn assert_positive(row: &Value, names: &[&str]) {
    for name in names {
        assert!(row[name].as_f64() > Some(0.0), "{name} in {row}");
    }
}

/// Checks that no stream missed, repeated or reordered a message.
fn assert_complete(row: &Value) {
    for delivery_error in ["missing", "repeated", "out_of_order", "damaged"] {
        assert_eq!(count(&row["faults"], delivery_error), 0, "{row}");
    }
    let (distinct_orderings, failed_streams) = (count(row, "orders"), count(row, "broken"));
    assert_eq!((distinct_orderings, failed_streams), (1, 0), "{row}");
}

#[test]
fn every_publish_is_counted_once_on_one_node_and_on_three() {
    // With idempotency keys, so that an election on a busy machine causes no failure.
    let rows = rows("publish --systems repl,repl-3 --publishers 1,8 --topics 3 --keys --seconds 0.3 --warm-up 0.1");
    let loads: Vec<_> = rows.iter().map(|row| (row["system"].as_str(), count(row, "publishers"))).collect();
    assert_eq!(loads, [(Some("repl"), 1), (Some("repl-3"), 1), (Some("repl"), 8), (Some("repl-3"), 8)]);
    for row in &rows {
        assert!(count(row, "acknowledged") > 0, "{row}");
        assert_eq!(count(row, "stored"), count(row, "acknowledged"), "{row}");
        assert_positive(row, &["acks_per_second", "messages_per_fsync", "entries_per_fsync", "pss_mib"]);
        assert_eq!(row["follower_us_per_entry"].is_number(), row["system"] == "repl-3", "{row}");
        assert_positive(&row["ack"], &["p50_us"]);
    }
}

#[test]
fn a_batch_publish_counts_each_message_and_is_one_log_entry() {
    // One publisher: the node could put two concurrent batches into one entry.
    let rows = rows("publish --systems repl --publishers 1 --batch 16 --seconds 0.3 --warm-up 0.1");
    for row in &rows {
        assert!(count(row, "acknowledged") > 0, "{row}");
        assert_eq!(count(row, "stored"), count(row, "acknowledged"), "{row}");
        let batches = u32::try_from(count(row, "acknowledged") / 16).expect("a few");
        assert_eq!(count(row, "acknowledged"), u64::from(batches) * 16, "{row}");
        assert_eq!(row["entries"].as_f64(), Some(f64::from(batches)), "a batch is one entry: {row}");
    }
}

#[test]
fn every_subscriber_gets_every_message_once_and_in_order() {
    let rows = rows("fanout --subscribers 3,70 --publishers 4 --in-flight 16 --seconds 0.5 --warm-up 0.1");
    assert_eq!(rows.iter().map(|row| count(row, "subscribers")).collect::<Vec<_>>(), [3, 70]);
    for row in &rows {
        assert!(count(row, "acknowledged") > 0, "{row}");
        assert_complete(row);
        assert_positive(row, &["deliveries_per_second", "frames_per_batch", "bytes_per_delivery"]);
        assert_positive(&row["delivery"], &["samples"]);
    }
}

#[test]
fn latency_mode_holds_the_rate_and_records_latencies() {
    let rows = rows("latency --subscribers 20 --rate 200 --seconds 0.5 --warm-up 0.1");
    for row in &rows {
        assert_complete(row);
        // 0.6 s at 200 per second. Fewer on a busy machine.
        assert!((1..=200).contains(&count(row, "acknowledged")), "{row}");
        assert_positive(row, &["server_us_per_delivery"]);
        assert_positive(&row["delivery"], &["p50_us"]);
        assert_positive(&row["ack"], &["p99_us"]);
    }
}

#[test]
fn a_reconnected_subscriber_reads_all_missed_messages() {
    let rows = rows("resume --subscribers 40 --behind 700 --seconds 0.1");
    for row in &rows {
        assert_eq!(row["faults"], json!({"missing": 0, "repeated": 0, "out_of_order": 0, "damaged": 0}), "{row}");
        assert_positive(row, &["caught_up_seconds", "messages_per_second"]);
        let (baseline_ack_latency, catch_up_latency) = (&row["calm_ack"], &row["each"]);
        assert_positive(baseline_ack_latency, &["p50_us"]);
        assert_eq!(count(catch_up_latency, "samples"), 40, "{row}");
        assert!(row["again"].is_u64(), "reconnects are counted: {row}");
    }
}

#[test]
fn messages_arrive_over_tls_and_their_bytes_are_counted() {
    for transport in ["tls", "h2"] {
        let load = "--subscribers 5 --publishers 2 --in-flight 16 --seconds 0.2 --warm-up 0.1";
        let row = &rows(&format!("fanout --transport {transport} --tokens {load}"))[0];
        assert_complete(row);
        assert_positive(row, &["wire_bytes_per_delivery"]);
    }
}

#[test]
#[ignore = "needs Nchan"]
fn each_user_gets_only_their_own_messages() {
    let systems = and_if_installed("repl,nchan", "centrifugo");
    let load = "--users 6 --publishers 4 --rate 200 --seconds 0.2 --warm-up 0.1";
    for row in &rows(&format!("users --systems {systems} --transport h2 --tokens --compress {load}")) {
        assert_complete(row);
        assert_positive(&row["delivery"], &["samples"]);
    }
}

#[test]
#[ignore = "needs Nchan"]
fn browsers_resume_their_streams_at_a_server_that_does_not_know_their_tls_sessions() {
    let systems = and_if_installed("repl,nchan", "centrifugo");
    let load = "--subscribers 10 --behind 20 --seconds 0.1";
    for row in &rows(&format!("resume --systems {systems} --transport h2 --tokens {load}")) {
        assert_eq!(row["faults"], json!({"missing": 0, "repeated": 0, "out_of_order": 0, "damaged": 0}), "{row}");
        assert_eq!(row["resumed_percent"], 0.0, "{row}");
    }
}

#[test]
fn the_scale_mode_measures_restart_resume_and_operation_costs_with_many_topics() {
    let rows = rows("scale --topics 1200 --history 2 --seconds 0.1");
    for row in &rows {
        assert_eq!(count(row, "messages"), 2_400);
        assert_positive(row, &["fill_peak_mib", "start_seconds", "started_pss_mib", "resume_by_name_us", "pss_mib"]);
        assert_eq!(row["resume_by_pattern_us"].is_number(), row["system"] != "redis-streams", "{row}");
    }
    assert_positive(&rows[0], &["server_us_per_publish", "server_us_per_publish_to_one"]);
    assert_positive(&rows[0], &["server_us_per_line", "server_us_per_line_to_one"]);
    assert!(rows[0]["checkpoint_ms"].is_number(), "{rows:?}");
    let costs = rows[0]["operations"].as_array().expect("the operations of repl");
    let names: Vec<_> = costs.iter().map(|cost| &cost["operation"]).collect();
    assert_eq!(names, ["checkpoints", "scrub", "listing", "backup", "join", "snapshot", "verify", "expiry"]);
    for cost in costs {
        assert_eq!(count(cost, "topics"), 1_200, "{cost}");
        assert_positive(cost, &["peak_mib", "longest_publish_ms"]);
    }
}

#[test]
fn a_system_that_would_not_fit_into_memory_is_left_out() {
    let Output { status, stdout, .. } = bench("scale --systems repl --topics 1000000000000");
    let report = String::from_utf8_lossy(&stdout);
    assert!(status.success() && report.contains("repl skipped: 1,000,000,000,000 topics would take"), "{report}");
}

#[test]
fn the_storage_mode_runs_all_its_phases_and_deletes_most_of_the_data() {
    let rows = rows("storage --megabytes 3 --topics 3 --batch 10");
    let kept_mib = |row: &Value| row["kept_mib"].as_f64().expect("a number");
    assert_eq!(rows.len(), 10);
    assert!((kept_mib(&rows[0]) / kept_mib(&rows[9]) - 6.0).abs() < 0.1, "a sixth is left: {rows:?}");
}

#[test]
fn the_costs_mode_measures_each_operation_on_a_small_and_a_large_node() {
    let rows = rows("costs --size 10 --seconds 0.02");
    assert_eq!(rows.len(), 20);
    let (times, restart, memories) = (&rows[..16], &rows[16], &rows[17..]);
    assert_positive(&restart["small"], &["elapsed_ms"]);
    assert_positive(&restart["large"], &["elapsed_ms"]);
    // A few streams may fit into memory that the node has already.
    assert!(memories.iter().all(|row| ["small", "large"].iter().all(|size| row[size]["kib_per_stream"].is_f64())));
    for row in times {
        assert_positive(&row["small"], &["cpu_us", "longest_publish_us"]);
        assert_positive(&row["large"], &["cpu_us", "longest_publish_us"]);
    }
}

#[test]
fn a_failure_does_not_lose_the_results_of_other_systems() {
    // `targets` checks all performance targets. `floor` is a minimal baseline server, run at a fixed rate (`paced`).
    let Output { status, stdout, .. } =
        bench("targets --systems repl,floor --repl /bin/false --scale-down 100 --seconds 0.1 --repeat 1 --json");
    assert_eq!(status.code(), Some(1));
    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    assert!(report["failures"].to_string().contains("scale: repl"), "the last part was tried: {report}");
    let results = &report["findings"];
    let paced = &results["paced"];
    assert!(paced["pin"].is_number(), "the servers are pinned to a core: {paced}");
    assert_eq!(paced["rows"][0]["system"], "floor");
    assert_positive(&paced["rows"][0], &["deliveries_per_second"]);
    assert_complete(&paced["rows"][0]);
}

#[test]
fn a_cluster_recovers_each_time_its_leader_is_killed() {
    let rows = rows("failover --rounds 2");
    for row in &rows {
        assert_eq!((count(row, "kills"), count(row, "acknowledged")), (2, 2), "{row}");
        assert!((2..=count(row, "sent")).contains(&count(row, "stored")), "{row}");
        let downtime = &row["down"];
        assert_positive(downtime, &["p50_us", "max_us"]);
    }
}

#[test]
fn simulated_users_stay_online_and_lose_no_messages_while_nodes_are_killed_and_restarted() {
    let systems = and_if_installed("repl-3", "centrifugo");
    let load = "--users 250 --rate 30 --group-rate 3 --seconds 0.3 --settle 0.3 --leavers 0 --flag --drain-window=2s";
    let Output { status, stdout, stderr } = bench(&format!("crowd --systems {systems} {load} --json"));
    let stderr = String::from_utf8_lossy(&stderr);
    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    assert_eq!((&report["failures"], &report["skipped"]), (&json!([]), &json!({})), "{stderr}");
    for row in report["rows"].as_array().expect("rows") {
        assert_eq!((count(row, "online"), &row["unfinished"]), (250, &json!([])), "{row}");
        assert_positive(row, &["acknowledged", "delivered", "peak_gb"]);
    }
    let row = &report["rows"][0];
    assert_eq!(row["faults"], json!({"missing": 0, "repeated": 0, "out_of_order": 0, "damaged": 0}), "{row}");
    // Here each group has one member.
    assert_eq!((count(row, "delivered"), count(row, "left")), (count(row, "acknowledged"), 0), "{row}");
    let phases = row["phases"].as_array().expect("phases");
    assert!(phases.iter().any(|phase| phase["elections_caused"].as_f64() > Some(0.0)), "{row}");
    // A busy machine may cause an election, and refusals with it. Then the run must fail.
    assert_eq!(status.success(), row["elections_without_fault"] == 0.0 && row["refused"] == 0, "{stderr}");
}

/// Kills one of three limited nodes. A busy machine may cause further elections, so the exit code isn't checked.
fn check_kill(arguments: &str) {
    let load = "--users 60 --rate 50 --seconds 0.3 --settle 0 --leavers 0";
    let Output { stdout, stderr, .. } =
        bench(&format!("crowd --scenario kill --cpu-limit 0.5 {load} {arguments} --json"));
    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    assert_eq!(report["failures"], json!([]), "{}", String::from_utf8_lossy(&stderr));

    let row = &report["rows"][0];
    assert_eq!((count(row, "online"), &row["unfinished"]), (60, &json!([])), "{row}");
    assert_eq!(count(row, "delivered"), count(row, "acknowledged"), "{row}");
    assert_positive(row, &["displaced"]);
    assert_positive(&row["to_connected"], &["delivered"]);
}

#[test]
fn users_with_their_own_tls_connections_reconnect_after_a_node_is_killed() {
    check_kill("--tls-per-user rsa");
}

#[test]
#[ignore = "needs nginx"]
fn users_behind_the_documented_nginx_config_reconnect_after_a_node_is_killed() {
    check_kill("--tls-per-user ecdsa --proxy nginx");
}

/// Runs a crowd on one node, where a busy machine can't cause an election. The run fails if it breaks a promise.
fn crowd_on_one_node(arguments: &str) -> Value {
    rows(&format!("crowd --nodes 1 --rate 1 --group-rate 0.1 --settle 0 --patience 120 {arguments}")).remove(0)
}

#[test]
#[ignore = "needs nginx"]
fn at_twice_the_stream_limit_clients_behind_nginx_wait_and_are_served_once_there_is_room() {
    let row = crowd_on_one_node("--scenario overload --proxy nginx --users 40 --seconds 2");
    assert!((13..=20).contains(&count(&row, "served")), "{row}");
    assert_eq!((count(&row, "online"), count(&row, "closed_for_good")), (16, 0), "{row}");
    assert_positive(&row, &["acknowledged", "delivered", "true_leaves"]);
}

#[test]
fn simulated_users_sign_in_through_an_app_and_those_who_leave_appear_in_the_presence_log() {
    let row = crowd_on_one_node("--scenario sign-in --users 20 --leavers 10");
    assert_eq!((count(&row, "online"), count(&row, "true_leaves")), (20, 2), "{row}");
    assert!(count(&row["application"], "calls") >= 20, "{row}");
}

#[test]
fn the_crowd_mode_fails_if_not_all_users_come_online() {
    let Output { status, stderr, .. } = bench("crowd --users 20 --patience 1 --flag --max-members=5");
    let stderr = String::from_utf8_lossy(&stderr);
    assert!(status.code() == Some(1) && stderr.contains("users arrive: of 20 users, "), "{stderr}");
}

#[test]
fn the_stress_mode_serves_all_clients_after_each_disturbance() {
    let rows = rows("stress --scale-down 100 --patience 120");
    assert_eq!(rows.len(), 5);
    for row in &rows {
        assert_eq!(count(&row["new_users"], "without_stream"), 0, "{row}");
        assert_positive(row, &["delivered", "first_ack_seconds"]);
    }
    let guests = &rows[0];
    assert!(count(&guests["application"], "calls") > 1, "the cookies of guests are checked too: {guests}");
    let https_sessions = &rows[4];
    assert_eq!(count(https_sessions, "unchecked_sessions"), 0, "{https_sessions}");
}

#[test]
fn a_random_stress_workload_with_tls_session_auth_and_presence_leaves_no_session_unchecked() {
    let row = &rows("stress --seed 5001 --scale-down 100 --patience 120")[0];
    let workload = &row["workload"];
    assert!(
        workload["tls"].is_string() && workload["application"].is_object() && workload["has_room"] == true,
        "{row}"
    );

    assert_eq!((count(&row["new_users"], "without_stream"), count(row, "unchecked_sessions")), (0, 0), "{row}");
    assert_positive(row, &["delivered"]);
}

#[test]
fn no_publish_is_faster_than_the_round_trip_between_nodes() {
    let row = &rows("distance --rtt 20 --rate 20 --publishers 2 --seconds 0.2")[0];
    for ack in ["leader_ack", "follower_ack"] {
        assert!(count(&row[ack], "p50_us") >= 20_000, "{row}");
    }
    assert_positive(&row["follower_read"], &["samples"]);
}

#[test]
#[ignore = "needs root, FUSE and loop devices"]
fn emulated_cloud_volumes_delay_and_count_writes_and_leave_no_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let load = "--megabytes 2 --rate 20 --seconds 0.2 --phases quiet,compaction,join";
    let rows = rows(&format!("volume --systems repl --disk budget {load} --dir {}", dir.path().display()));

    let [quiet, _, join] = rows.as_slice() else { panic!("a row for each phase: {rows:?}") };
    assert!(count(&quiet["ack"], "p50_us") >= 4_000, "no ack is faster than the volume: {quiet}");
    assert!(join["written_mb"].as_f64() >= Some(2.0), "{join}");
    assert_eq!(fs::read_dir(dir.path()).expect("it exists").count(), 0);
}

#[test]
fn a_comparison_with_a_release_that_does_not_start_fails_and_still_shows_the_new_figures() {
    let Output { status, stdout, stderr } = bench("released --old /bin/false --situations lost-majority --json");
    let stderr = String::from_utf8_lossy(&stderr);
    assert!(status.code() == Some(1) && stderr.contains("error: lost-majority with /bin/false"), "{stderr}");

    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    let row = &report["rows"][0];
    assert_eq!((&row["old"], &row["verdict"]), (&json!([]), &json!("not-measured")), "{stderr}");
    assert!(row["new"][0].is_number(), "{row}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_of_the_outbox_reach_a_subscriber() {
    for row in rows("outbox --systems repl --rows 1500 --seconds 0.2") {
        assert_positive(&row, &["rows_per_second"]);
        assert_positive(&row["delivery"], &["samples", "p99_us"]);
    }
}

#[test]
#[ignore = "needs the systems of bench/peers"]
fn other_systems_are_measured_under_the_same_load() {
    let load = "--publishers 4 --in-flight 16 --seconds 0.3 --warm-up 0.1";
    let systems = and_if_installed("nchan,node,node-redis,node-repl,axum,nats", "centrifugo");
    for row in rows(&format!("fanout --systems {systems} --subscribers 20 {load}")) {
        assert!(count(&row, "acknowledged") > 0, "{row}");
        // Other systems may lose messages, but the parser must read all streams correctly.
        assert_eq!(count(&row["faults"], "damaged"), 0, "{row}");
    }
    let load = "--publishers 4 --seconds 0.3 --warm-up 0.1";
    for row in rows(&format!("publish --systems jetstream-sync,jetstream,redis-streams,etcd {load}")) {
        // On a busy machine a leader may change, and a refused message may have been stored.
        let acknowledged = count(&row, "acknowledged");
        let attempted = acknowledged + count(&row, "refused") + count(&row, "unknown");
        assert!(attempted > 0, "{row}");
        assert!((acknowledged..=attempted).contains(&count(&row, "stored")), "{row}");
    }
}

#[test]
fn hubs_are_measured_through_the_mercure_protocol() {
    let load = "--publishers 4 --seconds 0.3 --warm-up 0.1";
    let systems = and_if_installed("repl-hub", "mercure");
    let deliveries = rows(&format!("fanout --systems {systems} --subscribers 5 --in-flight 16 {load}"));
    assert_eq!(deliveries[0]["system"], "repl-hub");
    for row in &deliveries {
        assert_positive(row, &["acknowledged", "deliveries_per_second"]);
        assert_complete(row);
    }
    let publishes = rows(&format!("publish --systems repl-hub-3 --keys {load}"));
    assert_positive(&publishes[0], &["acknowledged", "messages_per_fsync"]);
}

#[test]
fn the_idle_mode_measures_memory_per_subscriber() {
    // Enough of them to outweigh what the allocator returns in the meantime.
    let rows = rows("idle --subscribers 900 --seconds 0.1");
    for row in &rows {
        assert_positive(row, &["pss_kib_per_subscriber"]);
        assert!(count(row, "pss_kib") > count(row, "pss_kib_before"), "{row}");
    }
}

#[test]
fn the_report_is_printed_as_a_table_and_written_as_an_html_page() {
    let dir = tempfile::tempdir().expect("a directory");
    let page = dir.path().join("page.html");
    let Output { status, stdout, .. } =
        bench(&format!("idle --subscribers 10,20 --seconds 0.1 --report {}", page.display()));
    let table = String::from_utf8(stdout).expect("UTF-8");
    assert!(status.success());
    assert!(table.starts_with("idle, 20"), "{table}");
    assert_eq!(table.lines().filter(|line| line.contains("subscribers  KiB each")).count(), 1, "{table}");
    let page = fs::read_to_string(page).expect("a page");
    assert!(page.contains("<th>KiB each (PSS)</th>") && page.contains("<svg "), "{page}");
    assert!(!page.replace("http://www.w3.org/2000/svg", "").contains("//"), "nothing from elsewhere: {page}");
}

#[test]
fn all_targets_are_evaluated_and_written_into_a_page() {
    let dir = tempfile::tempdir().expect("a directory");
    let [page, targets_page] = ["../docs/performance.md", "targets.md"].map(|path| {
        let template = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
        let copy = dir.path().join(template.file_name().expect("a file"));
        fs::copy(template, &copy).expect("the report template");
        copy
    });
    let Output { status, stdout, stderr } = bench(&format!(
        "targets --systems repl,repl-3,repl-hub --scale-down 20000 --seconds 0.1 --repeat 2 --rounds 1 --json \
         --report {} --targets-report {}",
        page.display(),
        targets_page.display()
    ));
    let stderr = String::from_utf8_lossy(&stderr);
    assert!(status.success() && !stderr.contains("has no markers"), "{stderr}");
    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    let targets = report["targets"].as_array().expect("targets");
    let text = |target: &Value, field: &str| target[field].as_str().expect("a string").to_owned();
    // Only `repl` was measured, so targets that need another system are undecided.
    let (undecided, own): (Vec<_>, Vec<_>) = targets.iter().partition(|target| {
        ["nchan", "node", "etcd", "jetstream", "jetstream-1", "redis-streams", "mercure", "centrifugo"]
            .iter()
            .any(|name| text(target, "what").ends_with(name))
    });
    assert!(!undecided.is_empty() && undecided.iter().all(|target| target["met"].is_null()), "{undecided:?}");
    assert!(own.iter().any(|target| target["met"].is_boolean() && text(target, "measured") != "–"), "{own:?}");
    let [page, targets_page] = [page, targets_page].map(|file| fs::read_to_string(file).expect("a page"));
    assert!(page.contains("| repl-3 | ") && !page.contains("| nchan | "), "{page}");
    assert!(page.contains("| TLS, HTTP/2, gzip | repl | "), "{page}");
    assert!(page.contains("| repl | 8,000 | ") && page.contains("| listing | 50 | "), "{page}");
    assert!(targets_page.contains("against nchan | – |"), "{targets_page}");
    assert!(targets_page.contains("| repl-hub | ") && !targets_page.contains("| nchan | "), "{targets_page}");
    let plot = fs::read_to_string(dir.path().join("performance/deliveries.svg")).expect("a plot");
    // On a busy machine, a tenth of a second may be too short for any CPU time to be counted.
    assert!(plot.contains("Deliveries per second of server CPU"), "{plot}");
}

#[test]
fn a_server_that_does_not_start_says_why() {
    for (program, reason) in [("/nowhere/repl", "no server at /nowhere/repl"), ("/bin/false", "false exited")] {
        let Output { status, stderr, .. } = bench(&format!("publish --repl {program}"));
        assert_eq!(status.code(), Some(1), "{program}");
        assert!(String::from_utf8_lossy(&stderr).contains(reason), "{program}");
    }
}

#[test]
fn systems_that_are_not_installed_are_skipped_with_a_reason() {
    let arguments = "fanout --systems nats --competitors /nowhere --subscribers 1 --json";
    let bench = Command::new(env!("CARGO_BIN_EXE_repl-bench")).args(arguments.split(' ')).env("PATH", "").output();
    let Output { status, stdout, stderr } = bench.expect("it starts");
    assert!(status.success());
    let report: Value = serde_json::from_slice(&stdout).expect("JSON");
    assert_eq!(report["rows"], json!([]));
    assert_eq!(report["skipped"], json!({"nats": "no nats-server here: run bench/peers/install"}));
    assert!(String::from_utf8_lossy(&stderr).contains("nats is skipped: no nats-server"));
}
