//! Tokens, roles, login links, sessions and the audit log.

use super::http::{Client, Response};
use super::{Served, cluster, eventually, output};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;

fn log_in(client: &Client, code: &str) -> Response {
    let form = "application/x-www-form-urlencoded";
    client.anonymous().try_send("POST /login", form, format!("code={code}").as_bytes()).unwrap()
}

#[test]
fn tokens_that_are_wrong_expired_revoked_or_too_weak_are_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client: admin }] = cluster(scratch.path());
    let brief = admin.with_token(&output(&node, "token create brief --expires 1s"));
    let reader = admin.with_token(&output(&node, "token create viewer"));
    let new = json!({"name": "ops", "role": "operator", "lifetime_s": 3600});
    let issued = admin.send("POST /v1/tokens", &new).json(201);
    let operator = admin.with_token(issued["secret"].as_str().unwrap());
    admin.send("POST /v1/tokens", &new).assert_problem(409, "is in use");
    admin.with_token("guessed").call("GET /v1/status").assert_problem(401, "is unknown");

    // Each operation refuses exactly the roles below the one that the document names.
    let document = admin.anonymous().get("/v1/openapi.json");
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let line =
                format!("{} {}?unknown", method.to_uppercase(), path.replace(['{', '}'], ""));
            admin.anonymous().call(&line).assert_problem(401, "Authorization");
            let needed = operation["security"][0]["token"][0].as_str().unwrap_or("reader");
            let refused = [&reader, &operator].map(|client| client.call(&line).status == 403);
            assert_eq!(refused, [needed != "reader", needed == "administrator"], "{line}");
            // No operation ignores a parameter, which might have asked for a dry run.
            assert_eq!(admin.call(&line).status, 400, "{line}");
        }
    }

    reader.call("GET /v1/plans/end?host=10.0.0.7").assert_problem(403, "operator");
    reader.get("/v1/plans/end?protocol=udp&source=10.0.0.7:5000&destination=192.0.2.1:53");

    let request = operator.request("POST /v1/tokens", "application/json", b"{}");
    let mut waiting = TcpStream::connect(&operator.address).unwrap();
    waiting.write_all(&request[..request.len() - 1]).unwrap();
    let mut stream = operator.call("GET /v1/events");
    assert!(output(&node, "token list").contains("ops     token  operator"));
    output(&node, "token revoke ops");
    // The stream ends, or this would never return.
    std::io::copy(&mut stream.body, &mut std::io::sink()).unwrap();
    operator.call("GET /v1/status").assert_problem(401, "was revoked");
    let mut answer = String::new();
    waiting.write_all(b"}").unwrap();
    waiting.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("was revoked"), "{answer}");
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let unseen = node.command("token create unseen").stdout(full).output().unwrap();
    assert!(String::from_utf8_lossy(&unseen.stderr).contains("it was revoked"), "{unseen:?}");
    admin.call("DELETE /v1/tokens/ops").assert_problem(404, "token list");
    let expired = eventually(|| Some(brief.call("GET /v1/server")).filter(|it| it.status != 200));
    expired.assert_problem(401, "");
    let names = admin.get("/v1/tokens")["tokens"].as_array().unwrap().clone();
    assert!(names.iter().map(|it| &it["name"]).eq([&json!("admin"), &json!("viewer")]));
}

#[test]
fn a_repeated_put_keeps_a_token_and_another_role_replaces_it() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node: _node, client: admin }] = cluster(scratch.path());
    let put = |role| admin.send("PUT /v1/tokens/ci", &json!({ "role": role, "lifetime_s": 3600 }));
    let holder = |role| admin.with_token(put(role).json(201)["secret"].as_str().unwrap());
    let first = holder("reader");
    assert!(put("reader").json(200)["secret"].is_null());
    assert_eq!(first.get("/v1/server")["role"], "reader");
    assert_eq!(holder("operator").get("/v1/server")["role"], "operator");
    first.call("GET /v1/server").assert_problem(401, "");
}

#[test]
fn a_login_link_works_once_at_all_nodes_together() {
    let scratch = tempfile::tempdir().unwrap();
    let all: [Served; 3] = cluster(scratch.path());
    let url = format!("http://{}", all[1].client.address);
    let login = || Some(output(&all[1].node, "login --role operator --name ann"));
    let link = eventually(|| login().filter(|link| link.starts_with(&url)));
    let code = link.split_once("/login?code=").unwrap().1;
    let page = all[0].client.anonymous().call(&format!("GET /login?code={code}")).bytes(200);
    assert!(String::from_utf8(page).unwrap().contains(code), "a look does not use the link up");
    all[0].client.with_token(code).call("GET /v1/status").assert_problem(401, "is unknown");

    let mut answers: Vec<Response> = std::thread::scope(|scope| {
        let racing = all.each_ref().map(|it| scope.spawn(|| log_in(&it.client, code)));
        racing.map(|thread| thread.join().unwrap()).into()
    });
    answers.sort_by_key(|answer| answer.status);
    assert_eq!(answers.iter().map(|it| it.status).collect::<Vec<_>>(), [303, 401, 401]);
    let (cookie, attributes) = answers[0].header("set-cookie").unwrap().split_once(';').unwrap();
    assert!(attributes.contains("HttpOnly; SameSite=Strict") && !cookie.contains(code));
    let browsers =
        all.each_ref().map(|it| it.client.anonymous().with(&format!("Cookie: {cookie}")));
    for browser in &browsers {
        browser.wait_until_served();
        assert_eq!(browser.get("/v1/server")["role"], "operator");
    }

    let rule = json!({"rule": "deny in any"});
    let foreign = browsers[0].with("Origin: http://localhost:1");
    foreign.send("POST /v1/rules", &rule).assert_problem(403, "another origin");
    foreign.call("POST /logout").assert_problem(403, "another origin");
    let own = browsers[1].with(&format!("Origin: {url}"));
    assert_eq!(own.send("POST /v1/rules", &rule).json(200)["version"], 2);
    assert_eq!(own.call("POST /logout").header("location"), Some("/login"));
    eventually(|| (browsers[2].call("GET /v1/server").status == 401).then_some(()));
}

#[test]
fn the_audit_log_names_caller_action_and_outcome() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node: _node, client }] = cluster(scratch.path());
    let mut stream = client.call("GET /v1/events");
    let note = "%3Cb%3E%22a%22%0Ab";
    client.send(&format!("POST /v1/rules?note={note}"), &json!({"rule": "deny in any"})).json(200);
    client.send("POST /v1/rules", &json!({"rule": "no rule"})).assert_problem(422, "");
    client.send("POST /v1/rules?dry_run=true", &json!({"rule": "deny in tcp"})).json(200);

    let first = client.get("/v1/audit?limit=2");
    let (failed, done) = (&first["entries"][0], &first["entries"][1]);
    assert_eq!((&failed["outcome"], failed["error"].is_string()), (&json!("failed"), true));
    assert_eq!(done["action"], "add the rule `deny in any`: <b>\"a\" b");
    assert_eq!((&done["actor"], &done["outcome"]), (&json!("admin"), &json!("done")));
    assert!(done["from"].as_str().unwrap().starts_with("127."));
    let last = client.get(&format!("/v1/audit?cursor={}", first["next"].as_str().unwrap()));
    assert_eq!(last["entries"][0]["action"], "create the token admin with the role administrator");
    assert!(last["next"].is_null() && last["entries"][1].is_null());

    assert_eq!(client.get("/v1/settings")["note"], "<b>\"a\"\nb");
    let event = stream.event_with("add the rule `deny");
    assert_eq!((&event["kind"], &event["actor"]), (&json!("audit"), &json!("admin")));
    let mut resumed =
        client.with(&format!("Last-Event-ID: {}", event["id"])).call("GET /v1/events");
    assert!(resumed.event_with("add the rule")["text"].as_str().unwrap().contains("failed"));
}
