//! Uses each page and each form without a browser, as a browser without scripts would.

use super::demo::{Demo, NOTE, PAGES, Visitor, pid_in};
use std::path::Path;

const TO_SSH: &str = "/why?protocol=tcp&source=10.0.0.5:4000&destination=192.0.2.1:22";

#[test]
fn an_operator_watches_the_demo_changes_it_and_kills_a_node() {
    let demo = Demo::start();
    let operator = demo.log_in(&demo.link);
    pages_need_a_session_and_no_other_site(&demo, &operator);
    only_operators_change_anything(&demo, &operator);
    lists_follow_their_filters(&operator);
    settings_are_reviewed_applied_and_rolled_back(&operator);

    operator.post("/demo/kill", &[]).says(303, "");
    operator.sees("/", "replaces it");
    operator.sees("/timeline?kind=change", "kill the busiest node");
    let end = demo.interrupt();
    assert!(end.contains("packets passed, 0 connections broke"), "{end}");
    let pid = pid_in(&end).to_string();
    assert!(!Path::new("/proc").join(pid).exists(), "the replacement has ended too: {end}");
}

fn pages_need_a_session_and_no_other_site(demo: &Demo, operator: &Visitor) {
    for path in PAGES {
        assert_eq!(demo.stranger().get(path).says(303, "").header("location"), "/login");
        let page = operator.sees(path, "</main>").says(200, "<h1>");
        assert!(page.header("content-security-policy").contains("default-src 'self'"));
        for outside in ["style=", "<style", "<script>", "http://", "https://", "=\"//"] {
            assert!(!page.html.contains(outside), "{path} has {outside}: {}", page.html);
        }
    }
    let long = demo.stranger().post("/settings", &[("document", &"a".repeat(2 << 10))]);
    assert_eq!(long.says(303, "").header("location"), "/login");
    let style = demo.stranger().get("/login").between("stylesheet\" href=\"", "\"");
    assert!(demo.stranger().get(&style).header("content-type").starts_with("text/css"));
    operator.sees("/", "All is well");
}

fn only_operators_change_anything(demo: &Demo, operator: &Visitor) {
    let reader = demo.log_in(&demo.link_for("reader"));
    let mut other_site = operator.clone();
    other_site.origin = "http://other.example".to_owned();
    let document = "[chain]\nfunctions = [\"firewall\"]";
    let fields = [("node", "n1"), ("plan", "{}"), ("document", document), ("reviewed", "1")];
    for path in ["/demo/kill", "/map/drain", "/map/undrain", "/map/rebalance", "/settings"] {
        reader.post(path, &fields).says(403, "<h1>");
        other_site.post(path, &fields).says(403, "");
    }
    assert!(!reader.get("/settings").says(200, "Version 1").html.contains("<textarea"));
    operator.post("/map/rebalance", &fields).says(400, "Go back");
    operator.get("/map/drain?node=%3Cb%3E").says(404, "&lt;b&gt;");
}

fn lists_follow_their_filters(operator: &Visitor) {
    let flows = operator.sees("/flows?filter=tcp+port!%3D443", "Explain");
    assert!(!flows.html.contains(":443<") && !flows.html.contains("<td>udp"), "{}", flows.html);
    let drops = operator.sees("/drops?filter=reason%3Drule-denied", "Why?");
    let why = operator.get(&format!("/why?{}", drops.between("href=\"/why?", "\"")));
    why.says(200, "is dropped: rule-denied").says(200, "It is rule <code>1: deny out tcp");
    operator.get("/flows?filter=%22%3E%3Cb%3E%1b").says(400, "\"&quot;&gt;&lt;b&gt;\\u001B\"");
    operator.get("/flows?cursor=x").says(400, "role=\"alert\"");
    operator.get("/why?protocol=tcp&source=web").says(400, "source: give IP:PORT");
    operator.sees("/capacity", "198.19.0.0-198.19.0.15");
}

fn settings_are_reviewed_applied_and_rolled_back(operator: &Visitor) {
    operator.get(TO_SSH).says(200, "The packet passes");
    let old = operator.get("/settings").between("as TOML\">\n", "</textarea>");
    let wrong = old.replace("tcp port 25", "tcp port </textarea>");
    let refused = operator.post("/settings", &[("document", &wrong)]).says(422, "role=\"alert\"");
    assert_eq!(refused.between("as TOML\">\n", "</textarea>"), wrong);

    let new = old.replace("port 25", "port 22").replace('\n', "\r\n");
    operator.post("/settings", &[("document", &new)]).says(200, "Difference from version 1");
    let fields =
        [("document", &*new), ("reviewed", "1"), ("note", NOTE), ("confirm_within_s", "300")];
    operator.post("/settings", &fields).says(303, "");
    operator.get("/map").says(200, "The settings return to version 1");
    operator.get(TO_SSH).says(200, "is dropped: rule-denied");
    for path in ["/settings", "/timeline"] {
        assert!(!operator.sees(path, "&lt;img src=x").html.contains(NOTE));
    }
    operator.post("/settings", &[("document", &old)]).says(200, "since you opened the editor");
    operator.post("/settings/confirm", &[("deadline_ms", "1")]).says(409, "nother change waits");
    let deadline_ms = operator.get("/map").between("\"deadline_ms\" value=\"", "\"");
    operator.post("/settings/roll-back", &[("deadline_ms", &deadline_ms)]).says(303, "");
    operator.sees(TO_SSH, "The packet passes");
    operator.post("/settings", &fields).says(412, "port 22");
}
