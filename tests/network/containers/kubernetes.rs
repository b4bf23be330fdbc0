//! The Helm chart on a Kubernetes of one machine, with one TCP connection open throughout.

use super::echo::{self, Echo};
use super::{engine_with_images, is_whole};
use nearstate_test_rig::docker::{BUSYBOX, IMAGE, PROJECT};
use nearstate_test_rig::enclosure::Enclosure;
use nearstate_test_rig::wait::eventually;

/// What differs from the chart's defaults on one small machine.
const VALUES: &str = "
image: { tag: latest, pullPolicy: Never }
port: { inside: eth1, outside: eth2 }
storage: { className: local }
antiAffinity: { required: false }
resources: { requests: { cpu: 10m, memory: 64Mi } }
cluster: { shards: 5, tableCapacity: 4096 }
extraConfig: timing = { heartbeat-ms = 40, lease-ms = 200, lease-margin-ms = 20 }
";
const PODS: &str = "pods --selector app.kubernetes.io/name=nearstate";

#[test]
#[ignore = "long: .ci/long kubernetes"]
fn a_connection_survives_restarts_the_end_of_all_pods_and_scaling() {
    let Some(host) = &start_kubernetes() else { return };
    let _report = ReportOnFailure(host);
    std::fs::write(host.directory().join("values.yaml"), VALUES).unwrap();
    check_autoscaler(host);
    add_client_and_server(host);
    host.run(&helm("install", "--values values.yaml"));
    settle(host, 3);
    let connection = connect(host);
    check_dashboard(host);

    let mut pods = pod_ids(host);
    let mut check_all_are_new = || {
        let earlier = std::mem::replace(&mut pods, pod_ids(host));
        assert!(pods.len() == 3 && pods.iter().all(|pod| !earlier.contains(pod)), "{pods:?}");
    };
    upgrade(host, "kernelPath=true").unwrap();
    settle(host, 3);
    check_all_are_new();
    connection.survives("a rolling restart");
    if nearstate_test_needs::tcx() {
        host.run("kubectl logs nearstate-0 | grep 'the kernel path forwards'");
    }

    host.run(&format!("kubectl delete {PODS}"));
    settle(host, 3);
    check_all_are_new();
    connection.survives("the deletion of all pods");

    upgrade(host, "replicaCount=5").unwrap();
    settle(host, 5);
    connection.survives("scaling out to 5 pods");
    let refusal = upgrade(host, "replicaCount=3").unwrap_err();
    assert!(refusal.contains("set replicaCount=4 first"), "{refusal}");
    let refusal = upgrade(host, "autoscaling.enabled=true,autoscaling.maxReplicas=3").unwrap_err();
    assert!(refusal.contains("set autoscaling.maxReplicas=4 first"), "{refusal}");
    let refusal = upgrade(host, "replicaCount=4,pipes=2").unwrap_err();
    assert!(refusal.contains("one pod ends while another restarts"), "{refusal}");
    for count in [4, 3] {
        upgrade(host, &format!("replicaCount={count}")).unwrap();
        settle(host, count);
        connection.survives(&format!("scaling in to {count} pods"));
    }
    assert_eq!(pod_ids(host), pods, "scaling restarts no other pod");

    // The volume of the fourth pod has the files of a member that the cluster has given up.
    upgrade(host, "replicaCount=4").unwrap();
    settle(host, 4);
    connection.survives("the return of a pod");
    check_disruption_budget(host);
    connection.survives("an eviction");
}

fn start_kubernetes() -> Option<Enclosure> {
    let engine = engine_with_images("kubelet")?;
    let host = Enclosure::start();
    engine.host.run(&format!(
        "docker commit --change 'ENTRYPOINT [\"sleep\"]' --change 'CMD [\"inf\"]' \
           $(docker create {BUSYBOX} true) pause:latest
         docker save --output '{}/images.tar' pause:latest {IMAGE}",
        host.directory().display()
    ));
    drop(engine);
    host.serve("kubernetes", &format!("exec '{PROJECT}/test-rig/kubernetes'"));
    eventually(|| host.attempt("test -e kubelet.log"));
    eventually(|| host.attempt("kubectl wait --for condition=Ready node/enclosure"));
    eventually(|| host.attempt("kubectl get serviceaccount/default persistentvolume/volume-5"));
    Some(host)
}

/// Shows the pods and their logs if the test fails.
struct ReportOnFailure<'a>(&'a Enclosure);

impl Drop for ReportOnFailure<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (Ok(said) | Err(said)) = self.0.attempt(
                "kubectl get pods --output wide; kubectl events | tail -20
                 kubectl logs --prefix --tail 40 --selector app.kubernetes.io/name=nearstate",
            );
            eprintln!("{said}");
        }
    }
}

fn helm(command: &str, flags: &str) -> String {
    format!("helm {command} nearstate '{PROJECT}/packaging/helm/nearstate' {flags}")
}

fn upgrade(host: &Enclosure, value: &str) -> Result<String, String> {
    host.attempt(&helm("upgrade", &format!("--reuse-values --set {value}")))
}

fn pod_ids(host: &Enclosure) -> Vec<String> {
    let ids = host.run(&format!("kubectl get {PODS} --output jsonpath={{.items[*].metadata.uid}}"));
    ids.split_whitespace().map(str::to_owned).collect()
}

/// Waits until this many pods are up to date, ready, and the only members. None may have crashed.
fn settle(host: &Enclosure, pods: usize) {
    host.run("kubectl rollout status statefulset/nearstate --timeout 5m");
    let status = "sleep 1; kubectl exec nearstate-0 -- nearstate status --json";
    eventually(|| is_whole(&host.attempt(status)?, pods));
    host.run(&format!("kubectl wait --for condition=Ready --timeout 2m {PODS}"));
    let restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    let restarts = host.run(&format!("kubectl get {PODS} --output {restarts}"));
    assert_eq!(restarts, vec!["0"; pods].join(" "));
}

/// Adds a client, and a server that can answer only to the NAT's addresses.
///
/// The server is the nodes' gateway, so it must exist before them. If it appears after their last
/// ARP request, they answer the client's first packet with "host unreachable", as Linux does.
fn add_client_and_server(host: &Enclosure) {
    for (side, address, route) in [
        ("inside", "10.0.0.7/24", "default via 10.0.0.1"),
        ("outside", "192.0.2.1/24", "198.51.100.0/28 via 192.0.2.2"),
    ] {
        host.run(&format!(
            "ip netns add {side}
             ip link add to-{side} up master {side} type veth peer name eth0 netns {side}
             ip -n {side} address add {address} dev eth0
             ip -n {side} link set eth0 up
             ip -n {side} route add {route}"
        ));
    }
}

fn connect(host: &Enclosure) -> Echo {
    host.serve("echo", &format!("exec ip netns exec outside busybox {}", echo::SERVER));
    eventually(|| host.attempt("ip netns exec outside ss -ltn | grep ':7 '"));
    Echo::open(host.shell("exec ip netns exec inside busybox nc 192.0.2.1 7"))
}

/// Follows the chart's notes. The certificate must be valid for the name of the service.
fn check_dashboard(host: &Enclosure) {
    let service = "nearstate-api.default.svc:8443";
    eventually(|| {
        host.attempt(&format!(
            "kubectl exec nearstate-0 -- nearstate login --ca >ca.pem
             link=$(kubectl exec nearstate-0 -- nearstate login --url https://{service})
             pod=$(kubectl get pod nearstate-1 --output jsonpath={{.status.podIP}})
             curl=\"curl -sS --fail --cacert ca.pem --resolve {service}:$pod -b jar -c jar\"
             $curl --data ${{link#*\\?}} ${{link%\\?*}}
             $curl https://{service}/v1/status | grep nearstate-2"
        ))
    });
}

/// The API server validates the autoscaler. It does not run, because there is no metrics server.
fn check_autoscaler(host: &Enclosure) {
    host.run(&format!("helm lint --strict '{PROJECT}/packaging/helm/nearstate'"));
    let manifests = helm("template", "--set autoscaling.enabled=true,hostNetwork=true");
    let accepted = host.run(&format!("{manifests} | kubectl create --dry-run=server -f -"));
    assert!(accepted.contains("horizontalpodautoscaler.autoscaling/nearstate"), "{accepted}");
    for wrong in ["replicaCount=2", "replicas=5", "durability=tape"] {
        let refusal = host.attempt(&helm("template", &format!("--set {wrong}"))).unwrap_err();
        assert!(refusal.contains("schema"), "{refusal}");
    }
    let refusal = host.attempt(&helm("template", "--set cluster.replicas=5")).unwrap_err();
    assert!(refusal.contains("set replicaCount to at least 5"), "{refusal}");
}

/// Kubernetes evicts one pod, and no second one until the first is ready again.
fn check_disruption_budget(host: &Enclosure) {
    let evict = |pod: &str| {
        format!(
            r#"kubectl create --raw /api/v1/namespaces/default/pods/{pod}/eviction -f - <<<'{{
              "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {{ "name": "{pod}" }} }}'"#
        )
    };
    // The evicted pod cannot return while the machine takes no new pods.
    host.run("kubectl cordon enclosure");
    eventually(|| host.attempt(&evict("nearstate-2")));
    let refusal = host.attempt(&evict("nearstate-1")).unwrap_err();
    assert!(refusal.contains("disruption budget"), "{refusal}");
}
