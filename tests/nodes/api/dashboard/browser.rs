//! Uses the dashboard in Chromium, by keyboard only, and checks how its pages look.

use super::chromium::Chromium;
use super::demo::{Demo, NOTE, PAGES};
use super::tenants::{TENANT_PAGES, link};
use crate::api::tenants::Site;
use crate::api::{cluster, output};
use rustix::process::{Signal, kill_process};
use serde_json::json;

/// Returns the texts of a page with less than the contrast of 4.5 that WCAG asks for.
const FAINT_TEXTS: &str = r"(() => {
    const canvas = new OffscreenCanvas(1, 1).getContext('2d', { willReadFrequently: true });
    const light = (colours) => {
        for (const colour of colours) { canvas.fillStyle = colour; canvas.fillRect(0, 0, 1, 1); }
        const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data]
            .map((c) => ((c / 255 + 0.055) / 1.055) ** 2.4);
        return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
    };
    const ground = (it) =>
        it ? [...ground(it.parentElement), getComputedStyle(it).backgroundColor] : [];
    return [...document.querySelectorAll('body *')]
        .filter((it) => it.checkVisibility() && [...it.childNodes].some((n) => n.data?.trim()))
        .filter((it) => !(it instanceof SVGElement))
        .filter((it) => {
            const ratio = light(ground(it)) / light([getComputedStyle(it).color]);
            return Math.max(ratio, 1 / ratio) < 4.5;
        })
        .map((it) => it.textContent);
})()";
/// Returns the fields that a screen reader cannot name.
const UNNAMED_FIELDS: &str = "[...document.querySelectorAll('input, select, textarea')]
    .filter((it) => it.type != 'hidden' && !it.labels.length && !it.ariaLabel)
    .map((it) => it.name)";
const REQUESTS: &str =
    "performance.getEntriesByType('resource').filter((it) => it.initiatorType == 'fetch').length";
/// The page of each form, the name of a new item, and its fields.
const FORMS: [[&str; 3]; 7] = [
    ["/tenants", "t3", "name=t3;vlan=99;gateway=10.0.0.1/24;address=100.66.0.1"],
    ["/items/sets", "office", "name=office;elements=192.0.2.0/28"],
    ["/items/rules", "mail", "name=mail;rule=deny out tcp port 25"],
    ["/items/forwards", "web", "name=web;external=100.66.0.2:443;inside=10.0.0.5;from=@office"],
    ["/items/services", "shop", "name=shop;address=100.66.0.3:80;backends=a=10.0.0.11:80"],
    ["/items/backends", "b@shop", "name=b;service=shop;endpoint=10.0.0.12:80"],
    ["/items/pools", "out", "name=out;addresses=100.66.0.4;match=out tcp port 587"],
];
const GROUND: &str = "getComputedStyle(document.body).backgroundColor";

#[test]
#[ignore = "long: .ci/long browser"]
fn the_dashboard_works_in_a_browser() {
    if !nearstate_test_needs::programs(&["chromium"]) {
        return;
    }
    let demo = Demo::start();
    let mut tab = Chromium::start();
    tab.open(&demo.link);
    tab.choose("Open the dashboard");
    tab.sees("All is well");
    pages_fit_each_screen_and_theme(&mut tab, &demo.url, &PAGES);
    live_pages_keep_the_input_and_rest_when_unseen(&mut tab, &demo.url);
    a_drop_is_explained(&mut tab);
    a_lost_majority_is_explained(&mut tab, &demo);
    a_change_is_confirmed(&mut tab);
    nodes_are_rebalanced_drained_and_killed(&mut tab);
    assert_eq!(tab.errors, [""; 0]);

    let end = demo.interrupt();
    assert!(end.contains(" 0 connections broke"), "{end}");
    tab.sees("This server does not answer");
}

#[test]
#[ignore = "long: .ci/long browser"]
fn the_pages_of_a_tenant_work_in_a_browser() {
    if !nearstate_test_needs::programs(&["chromium"]) {
        return;
    }
    let (site, mut tab) = (Site::start(), Chromium::start());
    let [url, own] = link(&site, "--tenant t1 --role operator");
    tab.open(&own);
    tab.choose("Open the dashboard");
    tab.sees("tenant t1");
    pages_fit_each_screen_and_theme(&mut tab, &url, &TENANT_PAGES.map(|(path, _)| path));
    for (label, then) in [("Alerts", "<img src=x> t1"), ("Drops", ":1001"), ("Settings", "History")]
    {
        tab.choose(label);
        tab.sees(then);
    }
    replace_in_editor(&mut tab, "port 1001", "port 587");
    tab.choose("Check and review");
    tab.sees("Difference from version 1");
    tab.tab_to("note");
    tab.type_text(NOTE);
    tab.choose("Apply");
    tab.sees("Version 2");
    tab.choose("Settings");
    tab.sees(NOTE);
    assert_eq!(tab.value("document.querySelectorAll('main img').length"), 0);
    tab.choose("Log out");
    tab.sees("nearstate login");

    tab.open(&link(&site, "--role reader")[1]);
    tab.choose("Open the dashboard");
    tab.choose("Tenants");
    tab.sees("2 in all");
    tab.picture("tenants");
    tab.choose("t2");
    tab.sees("203.0.113.2");
    assert_eq!(tab.errors, [""; 0]);
}

#[test]
#[ignore = "long: .ci/long browser"]
fn each_form_adds_and_removes_its_item() {
    if !nearstate_test_needs::programs(&["chromium"]) {
        return;
    }
    let site = Site::start();
    let tab = &mut Chromium::start();
    let [url, own] = link(&site, "--role administrator");
    tab.open(&own);
    tab.choose("Open the dashboard");
    tab.choose("Tokens");
    fill(tab, "name=ci", "Create");
    tab.sees("Copy it now");
    let secret = tab.value("document.querySelector('#secret').innerText");
    for [path, name, fields] in FORMS {
        tab.open(&format!("{url}{path}"));
        fill(tab, fields, "Review");
        tab.choose("Apply");
        tab.wait_for("!document.querySelector('[name=reviewed]')");
        assert_eq!(site.admin.get(&format!("/v1{path}/{name}"))["name"], name);
    }
    pages_fit_each_screen_and_theme(tab, &url, &FORMS.map(|[path, ..]| path));
    tab.open(&format!("{url}/items/backends"));
    ["b@shop", "Drain…", "Apply"].into_iter().for_each(|it| tab.choose(it));
    tab.wait_for("!document.querySelector('[name=reviewed]')");
    assert_eq!(site.admin.get("/v1/items/backends/b@shop")["keys"]["weight"], 0);
    for [path, name, _] in FORMS[1..].iter().rev() {
        tab.open(&format!("{url}{path}"));
        [name, "Remove…", "Apply"].into_iter().for_each(|it| tab.choose(it));
        tab.wait_for("!document.querySelector('[name=reviewed]')");
        assert_eq!(site.admin.call(&format!("GET /v1{path}/{name}")).status, 404);
    }
    tab.choose("Tenants");
    fill(tab, "removed=t3", "Remove");
    tab.sees("2 in all");
    tab.choose("Log out");
    fill(tab, &format!("token={}", secret.as_str().unwrap()), "Log in");
    tab.sees("Log out");
}

#[test]
#[ignore = "long: .ci/long browser"]
fn a_session_goes_on_at_another_node() {
    if !nearstate_test_needs::programs(&["chromium"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let [_first, second, third] = cluster(scratch.path());
    let tab = &mut Chromium::start();
    tab.open(&output(
        &third.node,
        &format!("login --name ann --url http://{}", third.client.address),
    ));
    tab.choose("Open the dashboard");
    tab.sees("Log out");
    drop(third);
    tab.sees("This server does not answer");
    tab.choose("Go on at n2");
    tab.choose("Open the dashboard");
    tab.sees("Log out");
    tab.sees("ann");
    assert_eq!(tab.value("location.host"), second.client.address);
}

/// Types `FIELD=TEXT;…` into a form, and uses its button.
fn fill(tab: &mut Chromium, fields: &str, button: &str) {
    for (field, text) in fields.split(';').map(|it| it.split_once('=').unwrap()) {
        tab.tab_to(field);
        tab.type_text(text);
    }
    tab.choose(button);
}

fn replace_in_editor(tab: &mut Chromium, old: &str, new: &str) {
    tab.tab_to("document");
    let ends = format!("[0, {}].map((n) => it.value.indexOf('{old}') + n)", old.len());
    tab.value(&format!("(it => it.setSelectionRange(...{ends}))(document.activeElement)"));
    tab.type_text(new);
}

fn pages_fit_each_screen_and_theme(tab: &mut Chromium, url: &str, paths: &[&str]) {
    let mut grounds = Vec::new();
    for (width, theme) in [(360, "dark"), (1280, "light")] {
        let screen =
            json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        tab.call("Emulation.setDeviceMetricsOverride", screen);
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": theme }] });
        tab.call("Emulation.setEmulatedMedia", media);
        for path in paths {
            tab.open(&format!("{url}{path}"));
            tab.picture(&format!("{width}{path}"));
            let overflow = "(it => it.scrollWidth - it.clientWidth)(document.documentElement)";
            assert_eq!(tab.value(overflow), 0, "{path} is wider than {width}");
            assert_eq!(tab.value(FAINT_TEXTS), json!([]), "{path}, {theme}");
            assert_eq!(tab.value(UNNAMED_FIELDS), json!([]), "{path}");
        }
        grounds.push(tab.value(GROUND));
    }
    assert_ne!(grounds[0], grounds[1]);
    tab.choose("Theme");
    tab.open(url);
    assert_eq!(tab.value(GROUND), grounds[0], "the chosen theme stays");
}

fn live_pages_keep_the_input_and_rest_when_unseen(tab: &mut Chromium, url: &str) {
    tab.open(&format!("{url}/drops"));
    tab.tab_to("filter");
    tab.type_text("reason=rule-denied");
    tab.value("window.earlier = document.querySelector('main').innerText");
    tab.wait_for("document.querySelector('main').innerText != earlier");
    assert_eq!(tab.value("document.activeElement.value"), "reason=rule-denied");
    tab.press_enter();
    tab.wait_for("location.search == '?filter=reason%3Drule-denied'");

    // An absence shows only with time: a request may be under way, and none follows it.
    let later = |ms| format!("new Promise((done) => setTimeout(() => done({REQUESTS}), {ms}))");
    tab.choose("Pause");
    assert_eq!(tab.value(&later(2_000)), tab.value(&later(4_000)));
    tab.choose("Resume");
    let other = tab.call("Target.createTarget", json!({ "url": "about:blank" }));
    tab.wait_for("document.hidden");
    let before = tab.value(&later(2_000));
    assert_eq!(tab.value(&later(4_000)), before);
    tab.call("Target.closeTarget", other);
    tab.call("Page.bringToFront", json!({}));
    tab.wait_for(&format!("{REQUESTS} > {before}"));
}

fn a_drop_is_explained(tab: &mut Chromium) {
    tab.choose("Why?");
    tab.sees("The packet is dropped: rule-denied");
}

fn a_lost_majority_is_explained(tab: &mut Chromium, demo: &Demo) {
    let signal = |signal| demo.pids[..2].iter().for_each(|it| kill_process(*it, signal).unwrap());
    tab.choose("Overview");
    tab.sees("All is well");
    signal(Signal::STOP);
    for words in ["Traffic is affected", "No majority of", "does not answer", "Resume nodes"] {
        tab.sees(words);
    }
    assert_eq!(tab.value(FAINT_TEXTS), json!([]));
    signal(Signal::CONT);
    tab.sees("All is well");
}

fn a_change_is_confirmed(tab: &mut Chromium) {
    tab.choose("Settings");
    replace_in_editor(tab, "port 25", "port 587");
    tab.choose("Review the difference");
    tab.sees("Difference from version 1");
    tab.tab_to("note");
    tab.type_text(NOTE);
    tab.choose("Apply");
    tab.sees("The settings return to version 1 in");
    tab.choose("Keep the change");
    tab.wait_for("document.querySelector('textarea')?.value.includes('port 587')");
    tab.sees(NOTE);
    assert_eq!(tab.value("document.querySelectorAll('main img').length"), 0);
}

fn nodes_are_rebalanced_drained_and_killed(tab: &mut Chromium) {
    for (label, then) in [
        ("Map", "Slots, in the colour of their owner"),
        ("Drain n2…", "What a drain of n2 would do"),
        ("Drain n2", "n2 is drained"),
        ("Back to the map", "Slots, in the colour of their owner"),
        // One of the two other nodes now owns two shards, so the plan is not empty.
        ("Rebalance…", "times the mean"),
        ("Rebalance", "Slots, in the colour of their owner"),
        ("Undrain n2…", "n2 is drained"),
        ("Undrain n2", "Drain n2…"),
        ("Overview", "Open connections"),
        ("Kill a node", "replaces it"),
        ("Timeline", "rebalance: "),
        ("Failovers", "failover"),
        ("Overview", "All is well"),
    ] {
        tab.choose(label);
        tab.sees(then);
    }
}
