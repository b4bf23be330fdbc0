//! Chromium, curl and the client of ngtcp2 ask for an allowed name and for a forbidden one.

use super::servers::{ACCESS_LOG, PAGE, key_hash};
use super::{ALLOWED, FORBIDDEN};
use crate::network::address_plan::{Host, SERVER};
use crate::network::check::Case;
use crate::network::cluster::Accident;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::system_under_test::{Standing, System};
use std::process::Stdio;

const CURL: &str = "curl -q -sk --noproxy '*' --connect-to ::$SERVER:";
const CHROMIUM: &str = "chromium --headless --no-sandbox --disable-gpu --no-proxy-server \
    --disable-background-networking --incognito --user-data-dir=$HOME/chromium --dump-dom \
    --host-resolver-rules=\"MAP *.test $SERVER, MAP * ~NOTFOUND\" \
    --ignore-certificate-errors-spki-list=$KEY";
/// This client takes the name only from the resolver.
const NGTCP2: &str = "unshare --mount sh -c 'mount --bind $HOME/hosts /etc/hosts && \
    gtlsclient --exit-on-all-streams-close --no-quic-dump $NAME 4433 $0'";

/// The name of each visit, its program, and further words for the shell.
const VISITS: [[&str; 3]; 7] = [
    ["curl, TLS", CURL, "https://$NAME/"],
    ["curl, HTTP/1", CURL, "http://$NAME/"],
    ["curl, HTTP/2", CURL, "--http2-prior-knowledge http://$NAME:81/"],
    ["ngtcp2, QUIC", NGTCP2, "https://$NAME/ 2>&1"],
    ["Chromium, TLS", CHROMIUM, "https://$NAME/"],
    ["Chromium, HTTP/1", CHROMIUM, "http://$NAME/"],
    ["Chromium, QUIC", CHROMIUM, "--origin-to-force-quic-on=$NAME:4433 https://$NAME:4433/"],
];

fn gets_page(lab: &Lab, line: &str, name: &str, key: &str) -> bool {
    let mut shell = lab.command(Host::Clients, "timeout");
    shell.args(["60", "sh", "-c", line]).stdin(Stdio::null()).env("HOME", lab.directory());
    shell.envs([("SERVER", SERVER), ("NAME", name), ("KEY", key)]);
    shell.output().is_ok_and(|it| {
        String::from_utf8_lossy(&it.stdout).split(['<', '>', '|']).any(|text| text == PAGE)
    })
}

/// Whether a gateway has its list in force.
pub(super) fn is_denied(lab: &Lab) -> bool {
    !gets_page(lab, &format!("{CURL} --max-time 1 https://$NAME/"), "unlisted.test", "")
}

pub(super) fn around_kill(lab: &Lab, system: &Standing<'_>) -> Result<Vec<Case>, LabError> {
    lab.write("hosts", &format!("{SERVER} {ALLOWED} {FORBIDDEN}\n"))?;
    let key = &key_hash(lab)?;
    let visit_all = |when: &str| {
        VISITS.map(|[name, program, words]| {
            let line = &format!("{program} {words}");
            let fault = match [ALLOWED, FORBIDDEN].map(|it| gets_page(lab, line, it, key)) {
                [_, true] => Some(format!("reaches {FORBIDDEN}")),
                [false, _] => Some(format!("does not reach {ALLOWED}")),
                [true, false] => None,
            };
            Case::new(System::Cluster, &format!("{name}{when}"), fault)
        })
    };
    let mut cases = Vec::from(visit_all(""));
    if lab.config.nodes >= 3 {
        system.harm(Accident::Kill)?;
        cases.extend(visit_all(", after a kill"));
    }
    let log = std::fs::read_to_string(lab.directory().join(ACCESS_LOG));
    let first = log.map_err(LabError::file(ACCESS_LOG))?.lines().next().map(str::to_owned);
    cases.push(Case::new(System::Cluster, "forbidden requests at the server", first));
    Ok(cases)
}
