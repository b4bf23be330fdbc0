//! Certificates from the cluster's authority and from files.

use super::{Served, eventually, output, start};
use crate::process::{command, form, join};
use std::{fs, thread};

#[test]
fn one_authority_vouches_for_all_nodes() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1", &form(directory), "names = [\"edge.example.com\"]");
    let second = start(directory, "n2", &join(directory, "n2", &first.node.listen), "");
    let authority = output(&second.node, "login --ca");
    let token = output(&first.node, "token create monitor");
    let trusting = |it: &Served, name| it.client.with_token(&token).trusting(&authority, name);
    let (address, _) = second.client.address.split_once(':').unwrap();
    for (served, name) in [(&first, "edge.example.com"), (&second, "n2"), (&second, address)] {
        trusting(served, name).wait_until_served();
    }
    assert!(trusting(&second, "edge.example.com").try_send("GET /v1/server", "", b"").is_err());
    first.client.call("GET /v1/status").assert_problem(400, "https://");

    let link = output(&first.node, "login --url https://n2:8443/");
    let form = link.strip_prefix("https://n2:8443/login?").unwrap();
    let browser = trusting(&second, "n2").anonymous();
    let answer = browser.try_send("POST /login", "text/plain", form.as_bytes()).unwrap();
    assert!(answer.header("set-cookie").unwrap().ends_with("; Secure"));
}

#[test]
fn supplied_files_are_read_again_when_they_change() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [certificate, key] = ["api.crt", "api.key"].map(|name| directory.join(name));
    let [old, new] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["n1".into()]).unwrap());
    fs::write(&certificate, old.cert.pem()).unwrap();
    fs::write(&key, old.signing_key.serialize_pem()).unwrap();
    let keys = format!("tls = \"files\"\ncertificate-file = {certificate:?}\nkey-file = {key:?}");
    let Served { node, client } = start(directory, "n1", &form(directory), &keys);
    let client = client.with_token(&output(&node, "token create monitor"));
    client.trusting(&old.cert.pem(), "n1").wait_until_served();

    fs::write(&certificate, new.cert.pem()).unwrap();
    let config = fs::read_to_string(directory.join("n1.toml")).unwrap();
    let checked = command(directory, "check.toml", &config).arg("--check").output().unwrap();
    assert!(String::from_utf8(checked.stderr).unwrap().contains("is not the key"));
    client.trusting(&old.cert.pem(), "n1").get("/v1/server");
    fs::write(&key, new.signing_key.serialize_pem()).unwrap();
    client.trusting(&new.cert.pem(), "n1").wait_until_served();
}

#[test]
fn a_handshake_waits_for_the_first_certificate() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let [certificate, key] = ["api.crt", "api.key"].map(|name| directory.join(name));
    let keys = format!("tls = \"files\"\ncertificate-file = {certificate:?}\nkey-file = {key:?}");
    let Served { node, client } = start(directory, "n1", &form(directory), &keys);
    eventually(|| client.try_send("GET /v1/server", "", b"").ok());

    let made = rcgen::generate_simple_self_signed(["n1".into()]).unwrap();
    let early = client.trusting(&made.cert.pem(), "n1");
    let request = thread::spawn(move || early.try_send("GET /v1/server", "", b"").err());
    // A command takes longer than the client's first message, so that one meets no certificate.
    output(&node, "token create monitor");
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    fs::write(&certificate, made.cert.pem()).unwrap();
    let failure = request.join().unwrap();
    assert!(failure.is_none(), "{failure:?}");
}
