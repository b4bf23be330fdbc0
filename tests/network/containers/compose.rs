//! `docker compose up` with the project's compose.yaml, as a new user runs it.

use super::echo::{self, Echo};
use super::{engine_with_images, is_whole};
use nearstate_test_rig::docker::{IMAGE, PROJECT};
use nearstate_test_rig::enclosure::Enclosure;
use nearstate_test_rig::wait::eventually;

/// A client that trusts only the cluster's CA, and keeps its cookies.
const CURL: &str = "curl -sS --fail --cacert ca.pem --cookie cookies --cookie-jar cookies";

#[test]
#[ignore = "long: .ci/long containers"]
fn three_containers_forward_traffic_serve_the_dashboard_and_survive_kills() {
    let Some(engine) = engine_with_images("docker-compose") else { return };
    let host = &engine.host;
    let image_mb = check_image(host);
    up(host, "new volumes");
    let authority = host.run(&compose("run --rm --no-deps login login --ca | tee ca.pem"));
    log_in(host);

    host.run(&compose(&format!("exec -d server {}", echo::SERVER)));
    eventually(|| host.attempt(&compose("exec server netstat -ltn | grep ':7 '")));
    let connection = Echo::open(host.shell(&compose("exec -T client nc 203.0.113.80 7")));
    // One of the three gets the packets, so each has its turn.
    for node in ["n1", "n2", "n3"] {
        host.run(&compose(&format!("kill {node}")));
        connection.survives(&format!("the kill of {node}"));
        host.run(&format!("docker start nearstate-{node}-1"));
        eventually(|| host.attempt(&compose(&format!("exec {node} nearstate ready"))));
    }
    eventually(|| is_whole(&host.attempt(&compose("exec n1 nearstate status --json"))?, 3));
    drop(connection);

    host.run(&compose("down"));
    up(host, "old volumes");
    assert_eq!(host.run(&compose("run --rm --no-deps login login --ca")), authority);
    log_in(host);
    let status = "--output /dev/null --write-out '%{http_code} %{content_type}'";
    let dashboard = host.run(&format!("{CURL} {status} https://localhost:8443/"));
    assert!(dashboard.starts_with("200 text/html"), "{dashboard}");

    // Only the program that `packaging/build-image-program` builds is small enough.
    if let Ok(limit) = std::env::var("NEARSTATE_IMAGE_MB_MAX") {
        assert!(image_mb < limit.parse().unwrap(), "the image has {image_mb:.1} MB");
    }
}

fn compose(words: &str) -> String {
    format!("docker-compose --file '{PROJECT}/compose.yaml' {words}")
}

/// Checks that the image can load an RDMA driver, and returns its size in MB.
fn check_image(host: &Enclosure) -> f64 {
    host.run(&format!(
        "loader=$(ldd /bin/sh | grep -o '/[^ ]*ld-linux[^ ]*')
         driver=$(echo /usr/lib/*/libibverbs/libmlx5-*.so)
         docker run --rm --entrypoint $loader {IMAGE} --list $driver | grep libibverbs"
    ));
    let megabytes = |line: &str| host.run(line).trim().parse::<f64>().unwrap() / 1e6;
    let size = megabytes(&format!("docker image inspect --format '{{{{.Size}}}}' {IMAGE}"));
    let packed = megabytes(&format!("docker save {IMAGE} | gzip | wc -c"));
    println!("the image has {size:.1} MB, and {packed:.1} MB compressed");
    size
}

/// Starts all containers, and reports when the client had its first answer through the NAT.
fn up(host: &Enclosure, volumes: &str) {
    let seconds = |time: &str| -> f64 {
        host.run(&format!("date +%s.%N --date {time}")).trim().parse().unwrap()
    };
    let began = seconds("now");
    if let Err(error) = host.attempt(&compose("up --detach --no-build")) {
        panic!("{error}\n{}", host.run(&compose("logs")));
    }
    let answer = "docker logs --timestamps nearstate-client-1 | grep 'server sees 198.51.100.'";
    let answers = eventually(|| host.attempt(answer));
    let took = seconds(answers.split(' ').next().unwrap()) - began;
    println!("with {volumes} the first download ended {took:.1} s after `up`");
    let user = host.run("docker top nearstate-n1-1 -o uid,pid | tail -1");
    assert_eq!(user.split_whitespace().next(), Some("65532"));
}

/// Logs in with the printed link.
fn log_in(host: &Enclosure) {
    let link = eventually(|| host.attempt(&compose("logs --no-log-prefix login | grep -F code=")));
    let (page, code) = link.trim().split_once('?').unwrap();
    assert_eq!(page, "https://localhost:8443/login");
    host.run(&format!("{CURL} --data {code} {page}"));
    // Each node knows the session, and none accepts the link again.
    eventually(|| host.attempt(&format!("{CURL} https://localhost:8444/v1/status | grep n3")));
    let again = host.attempt(&format!("{CURL} --data {code} https://localhost:8445/login"));
    assert!(again.as_ref().is_err_and(|said| said.contains("error: 401")), "{again:?}");
}
