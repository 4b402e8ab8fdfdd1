//! Tests the chart in `packaging/helm/store`. The tests in this file need only Helm. Those in
//! `objects` submit the chart to an API server. Those in `play`, `rolling_updates` and `shards`
//! install it and run its pods.

mod api;
mod cluster;
mod container;
mod kubelet;
mod objects;
mod play;
mod released_values;
mod rolling_updates;
mod shards;

use support::process::{Finished, run};
use support::{has, root};

const CHART: &str = "packaging/helm/store";

/// What is skipped if a program is missing.
const PLAY: &str = "the Helm chart";

fn helm(line: &str) -> Finished {
    run("helm", root(), &Vec::from_iter(line.split(' ').chain([CHART])))
}

#[test]
fn the_chart_passes_the_lint() {
    if !has(&["helm"], PLAY) {
        return;
    }
    for values in [
        "",
        " --set architecture=standalone",
        " --set shards=3",
        " -f tests/shipping/helm/values.yaml",
    ] {
        helm(&format!("lint --strict{values}")).expect(0);
    }
    helm("template").expect(0).says(concat!("image: \"store:", env!("CARGO_PKG_VERSION"), "\""));
}

#[test]
fn the_global_values_of_a_parent_chart_apply() {
    if !has(&["helm"], PLAY) {
        return;
    }
    for (values, rendered) in [
        ("imageRegistry=all.test,image.registry=own.test", r#"image: "all.test/store:"#),
        ("imagePullSecrets={all}", r#"- {"name":"all"}"#),
        ("imagePullSecrets[0].name=all", r#"- {"name":"all"}"#),
        ("storageClass=all,persistence.storageClass=own", r#"storageClassName: "all""#),
        ("defaultStorageClass=all", r#"storageClassName: "all""#),
        ("defaultStorageClass=all,persistence.storageClass=-", r#"storageClassName: """#),
        ("redis.password=all,auth.password=own,global.other=1", r#"redis-password: "YWxs""#),
    ] {
        helm(&format!("template --set global.{values}")).expect(0).says(rendered);
    }
}

#[test]
fn only_several_hosts_wait_for_the_majority() {
    if !has(&["helm"], PLAY) {
        return;
    }
    for (values, hook, grace) in [
        ("replicaCount=3", "pre-stop, --delay=5s, --wait=86400s]", 86430),
        ("majorityWaitSeconds=2000000", "--wait=2000000s]", 2_000_030),
        ("architecture=standalone", "sleep: {seconds: 5}", 30),
    ] {
        let grace = format!("\n      terminationGracePeriodSeconds: {grace}\n");
        helm(&format!("template --set {values}")).expect(0).says(hook).says(&grace);
    }
}

#[test]
fn shards_are_protected_restore_their_own_backups_and_announce_names_with_tls() {
    if !has(&["helm"], PLAY) {
        return;
    }
    let count = |values: &str, text: &str| {
        helm(&format!("template --set {values}")).expect(0).out.matches(text).count()
    };
    // Two further shards, each with a StatefulSet and two services.
    assert_eq!(count("shards=3", "sync-options: Prune=false"), 6);
    assert_eq!(count("shards=3", "post-delete"), 0, "kubectl would apply the placeholders");
    // Without an API server, the first shard may be a cluster that still serves all keys.
    assert_eq!(count("shards=3", "STORE_CLUSTER_ENABLED"), 2);
    assert_eq!(count("shards=0", "STORE_CLUSTER_"), 0);
    let name = "$(POD_NAME).release-name-store-shard-2-headless.default.svc.cluster.local";
    assert_eq!(count("shards=2,tls.enabled=true,tls.existingSecret=own", name), 1);
    let restore = "shards=2,replicaCount=1,restore.args={--from=/backups}";
    assert_eq!(["--shard=1", "--shard=2"].map(|flag| count(restore, flag)), [1, 1]);
}

#[test]
fn typos_and_bad_values_are_refused_by_name() {
    if !has(&["helm"], PLAY) {
        return;
    }
    for (values, error) in [
        ("replicas=3", "'replicas' not allowed"),
        ("auth.pasword=x", "'pasword' not allowed"),
        ("metrics.serviceMonitor.enable=true", "'enable' not allowed"),
        ("resources.limit.memory=1Gi", "'limit' not allowed"),
        ("readinessProbe.enabled=false", "'enabled' not allowed"),
        ("replicaCount=2", "must be one of 1, 3, 5"),
        ("architecture=cluster", "must be one of 'standalone', 'replication'"),
        ("tls.enabled=yes", "want boolean"),
        ("auth.enabled=null", "missing property 'enabled'"),
        ("maxmemory=1Gi", "/maxmemory"),
        ("persistence.size=8GB", "/persistence/size"),
        ("resources.limits.memory=1gb", "/resources/limits/memory"),
        ("service.ports.redis=70000", "/service/ports/redis"),
        ("backup.to=/tmp", "/backup/to"),
        ("backup.every=daily", "/backup/every"),
        ("master.persistence.size=1Gi", "move their values to the top"),
        ("auth.password=x,auth.existingSecret=y", "either auth.password or"),
        ("auth.password=x\n", "without leading or trailing spaces"),
        ("commonConfiguration=x,existingConfigmap=y", "either commonConfiguration or"),
        ("sentinel.masterSet=shop", "store config set sentinel-name shop"),
        ("tls.enabled=true", "needs tls.existingSecret"),
        ("backup.enabled=true", "needs a place"),
        ("metrics.serviceMonitor.enabled=true", "needs metrics.enabled"),
        ("preStopSeconds=25", "needs time to stop"),
        ("persistence.enabled=false", "would lose their majority"),
        ("persistence.existingClaim=own", "create the claims data-release-name-store-0 to"),
        ("persistence.existingClaim=own,replicaCount=5", "to data-release-name-store-4 before"),
        ("persistence.existingClaim=own,persistence.enabled=false,replicaCount=1", "Claim needs"),
        ("networkPolicy.allowExternl=false", "'allowExternl' not allowed"),
        ("networkPolicy.metrics.allowExternal=no", "want boolean"),
        ("shards=-1", "/shards"),
        (
            "shards=2,replicaCount=1,persistence.existingClaim=own",
            "each shard needs its own volume",
        ),
        ("shards=2,replicaCount=1,persistence.enabled=false", "would forget its slots"),
        ("restore.args={--from=/backups}", "only a single host can restore"),
    ] {
        helm(&format!("template --set {values}")).expect(1).complains(error);
    }
}
