//! `repl policy set`.

use serde_json::json;

use crate::support::client_commands::{repl, run};
use crate::support::cluster::Cluster;

#[tokio::test]
async fn policy_set_changes_only_the_given_settings_and_can_reset_one() {
    let cluster = Cluster::of(1).await;
    let set = async |options: &[&str]| {
        let (code, _) = run(repl(cluster.url(0), &[&["policy", "set", "room:*"], options].concat())).await;
        assert_eq!(code, Some(0), "{options:?}");
        cluster.client.get(cluster.url(0), "/policies/room:*").await.json()
    };

    set(&["--max-age=365d", "--max-messages=7", "--auto-create=true", "--end-after=1h", "--end-permission=manage"])
        .await;
    let expected = json!({
        "pattern": "room:*", "retention": { "maxMessages": 7, "maxAgeSeconds": 31_536_000 }, "presence": true,
        "autoCreate": true, "endAfterSeconds": 3_600, "endPermission": "manage",
    });
    assert_eq!(set(&["--presence=true"]).await, expected);

    let expected =
        json!({ "pattern": "room:*", "retention": { "maxMessages": 7 }, "presence": true, "autoCreate": true });
    assert_eq!(set(&["--reset=max-age,end-permission", "--end-after=never"]).await, expected);

    let (code, _) = run(repl(cluster.url(0), &["policy", "set", "rooms:*", "--reset=max-age"])).await;
    assert_ne!(code, Some(0));
    cluster.client.get(cluster.url(0), "/policies/rooms:*").await.expect(404);
}
