//! A downloaded set, a timed one, and a service with a range of ports and backends by name.

use super::settings::{applied, assert_denied};
use crate::at_size::answers::{assert_same, column, item, list, texts};
use crate::at_size::items::{self, FIRST_RULES};
use crate::at_size::site::Site;
use nearstate_test_rig::guards::KillOnDrop;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::ops::Range;
use std::process::Command;

/// With the other backends they nearly fill the limit of the feedback.
const ADDRESSES: u32 = 20;
const TABLES: &str = "
    [chain.dns]
    servers = ['127.0.0.1:5300']
    [[chain.set]]
    name = 'fetched'
    url = 'http://127.0.0.1:8100/'
    json_path = '$.prefixes[*].net'
    [[chain.set]]
    name = 'banned'
    timeout_s = '1d'
    [[chain.load_balancer.service]]
    protocol = 'tcp'
    address = '198.19.10.1:443,10000-59999'
    backends = [{ endpoint = 'pool.test', max_connections = 1000 }]
    method = 'round-robin'
    slow_start_s = 10
    affinity_s = 600
    retries = 2";

/// Returns the numbers of the elements in each set.
const fn numbers(site: &Site) -> [(&'static str, Range<u32>); 2] {
    let count = site.size.prefixes;
    [("fetched", 4 * count..5 * count), ("banned", 5 * count..6 * count)]
}

fn start_servers(site: &mut Site, fetched: Range<u32>) {
    let prefixes = Vec::from_iter(fetched.map(|it| json!({ "net": items::prefix(it) })));
    let body = json!({ "prefixes": prefixes }).to_string();
    site.write("list", &format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
    let hosts = (0..ADDRESSES).map(|it| format!("{} pool.test\n", items::backend(99, it).ip()));
    site.write("hosts", &hosts.collect::<String>());
    let hosts = site.directory().join("hosts");
    for words in [
        "socat -t60 TCP-LISTEN:8100,bind=127.0.0.1,fork,reuseaddr OPEN:list!!/dev/null",
        &format!("dnsmasq -kRh -C /dev/null -u root --pid-file -p 5300 -H {}", hosts.display()),
    ] {
        let mut words = words.split(' ');
        let mut server = Command::new(words.next().unwrap());
        server.args(words).current_dir(site.directory());
        site.servers.push(KillOnDrop(server.spawn().unwrap()));
    }
}

pub(super) fn add(site: &mut Site) {
    let [(_, fetched), (_, banned)] = numbers(site);
    start_servers(site, fetched);
    let rule = FIRST_RULES[0].replace("@blocked", "@blocked,@fetched,@banned");
    site.write("fed.toml", &(site.run("config show").replacen(FIRST_RULES[0], &rule, 1) + TABLES));
    let version = applied(site, &site.json("config apply fed.toml"));
    site.until("sets list", |it| item(&it["sets"], "name", "fetched")["size"] != 0);
    let order = json!({ "add": Vec::from_iter(banned.map(items::prefix)) });
    assert_eq!(site.send("POST /v1/sets/banned/timed", &order)["added"], site.size.prefixes);
    site.until("sets add banned 60.0.0.1 --timeout 1s", |it| it["is_complete"] == true);
    site.until("sets test banned 60.0.0.1", |it| it["contains"] == false);
    for &tenant in site.tenant_flows.keys() {
        let line = format!("POST /v1/tenants/{}/sets/banned/timed", items::tenant(tenant));
        assert_eq!(site.send(&line, &json!({ "add": [items::prefix(tenant)] }))["added"], 1);
    }
    let too_many = Vec::from_iter((0..15_000).map(items::prefix)).join(" ");
    let words = format!("sets add banned --tenant {} {too_many}", items::tenant(1));
    // None of them may stay.
    assert!(site.attempt(&words).errors.contains("timed elements"));
    in_force(site);
    assert_eq!(site.json("config show")["version"], version);
}

pub(super) fn in_force(site: &mut Site) {
    for (name, numbers) in numbers(site) {
        assert_denied(site, SocketAddr::new(items::blocked(numbers.end - 1), 80));
        let shown = texts(site.run(&format!("sets show {name}")).lines());
        assert_same(shown, numbers.map(items::prefix).collect());
    }
    for report in [site.json("sets show banned --timed"), site.get("/v1/sets/banned/timed")] {
        assert_eq!(report["size"], site.size.prefixes);
    }
    for tenant in [1, site.size.tenants] {
        let own = site.get(&format!("/v1/tenants/{}/sets/banned/timed", items::tenant(tenant)));
        assert_eq!(column(list(&own["elements"]), "/element"), [items::prefix(tenant)]);
    }
    let serves = |it: &&Value| it["weight"] == 1 && it["name"] == "pool.test";
    site.until("backends 198.19.10.1", |it| {
        list(&it["services"][0]["backends"]).iter().filter(serves).count() == ADDRESSES as usize
    });
    for selection in ["198.19.10.1:59999", "198.19.10.1:443,10000-59999", "POOL.test."] {
        assert!(site.run(&format!("backends {selection}")).contains("(pool.test)"));
    }
    assert!(site.attempt("backends 198.19.10.1:60000").errors.contains("no service"));
    assert_eq!(
        item(&site.json("sets list")["sets"], "name", "banned")["feeds"]["timed"],
        site.size.prefixes
    );
}
