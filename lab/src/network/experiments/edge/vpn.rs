//! The experiment `edge`: two customers with the same addresses use an MPLS VPN between the cluster
//! and another edge, while nodes are killed.
//!
//! ```text
//!  red (BIRD) ─┐                        ┌─ far-red
//!              ├─ cluster ─ core ─ far ─┤
//!  blue (FRR) ─┘             │          └─ far-blue
//!                     reflector (BIRD)
//! ```

use super::commands::{NEAR_ADDRESS, Site};
use super::fabric::{TO_FAR, TO_NEAR};
use super::far::{self, Far};
use super::provider::Provider;
use super::routers::{Role, Router, reflector_between_edges};
use super::witness::{self, Capture, Echo, LENGTHS, Pings};
use super::{FarEdge, TIMEOUT};
use crate::network::address_plan::Host;
use crate::network::downloads::{Download, download};
use crate::network::error::LabError;
use crate::network::experiments::Options;
use crate::network::experiments::bgp::daemons::{Brand, start_bird};
use crate::network::experiments::sheet::Sheet;
use crate::network::namespaces::{Lab, expect};
use crate::network::report::LabReport;
use crate::network::servers::{CONTENT, WebServer};
use crate::network::system_under_test::within;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const KILLS: u32 = 6;
/// The files of the customers differ, so a download from the wrong server fails.
const FILE_BYTES: [u64; 2] = [1_000_000, 1_000_008];
const DOWNLOAD_RATE: &str = "400k";
/// The time between two kills.
const CALM: Duration = Duration::from_secs(1);
const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];
/// The customer and the family of each kind of traffic.
const KINDS: [Kind; 4] = [Kind::new(0, 0), Kind::new(0, 1), Kind::new(1, 0), Kind::new(1, 1)];

const SITES: [Site; 2] = [
    Site { customer: "red", host: Host::Added("red"), vlan: 101, network: 1, target: 1 },
    Site { customer: "blue", host: Host::Added("blue"), vlan: 102, network: 1, target: 2 },
];
const ROUTERS: [Router; 3] = [
    Router { brand: Brand::Bird, role: Role::Reflector, number: 0 },
    Router { brand: Brand::Bird, role: Role::Customer(SITES[0]), number: 1 },
    Router { brand: Brand::Frr, role: Role::Customer(SITES[1]), number: 1 },
];

#[derive(Clone, Copy, Debug)]
struct Kind {
    customer: usize,
    family: usize,
}

impl Kind {
    const fn new(customer: usize, family: usize) -> Self {
        Self { customer, family }
    }

    const fn sites(self) -> [Site; 2] {
        [SITES[self.customer], far::SITES[self.customer]]
    }

    fn name(self) -> String {
        format!("{}, {}", SITES[self.customer].customer, FAMILIES[self.family])
    }

    fn until_reached(self, lab: &Lab) -> Result<(), LabError> {
        // A guest needs this time to boot on a busy machine.
        within(2 * TIMEOUT, &format!("the way for {}", self.name()), || {
            Ok(expect(witness::ping(lab, self.sites(), self.family).args(["-c1", "-W1"])).is_ok())
        })
    }

    /// Downloads the customer's file again and again.
    fn download(self, lab: &Lab, checksum: u32, has_ended: &AtomicBool) -> Vec<Download> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let [from, to] = self.sites();
        let mut all = Vec::new();
        let [v4, v6] = to.addresses(2);
        let url = format!("http://{}/{CONTENT}", [v4, format!("[{v6}]")][self.family]);
        while let Some(runtime) =
            runtime.as_ref().ok().filter(|_| !has_ended.load(Ordering::Relaxed))
        {
            let mut command = lab.command(from.host, "curl");
            command.args(["--silent", "--show-error", "--fail", "--limit-rate", DOWNLOAD_RATE]);
            command.args(["--interface", &from.behind()[self.family], &url]);
            let (tell, _) = tokio::sync::mpsc::unbounded_channel();
            all.push(runtime.block_on(download(
                command.into(),
                FILE_BYTES[self.customer],
                checksum,
                tell,
            )));
        }
        all
    }
}

pub(crate) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let kind = far::choose(&options.edge)?;
    let kills = options.edge.kills.unwrap_or(KILLS);
    eprintln!("edges and routers start ...");
    let mut provider = Provider::start(lab, String::new())?;
    let fabric = &provider.fabric;
    let edge = &provider.edge;
    let reflector = ROUTERS[0].address();
    fabric.add_to_core(ROUTERS[0].host(), &reflector)?;
    let mut daemons =
        vec![start_bird(lab, ROUTERS[0].host(), &reflector_between_edges(&reflector))?];
    let far = match kind {
        FarEdge::Frr => Far::in_guest(lab, &options.edge)?,
        FarEdge::Nearstate => Far::of_node(lab, fabric, &reflector)?,
    };
    fabric.switch_labels(far::PORTS[1])?;
    let families = ["vpnv4", "vpnv6", "ipv4-labelled"];
    edge.apply(&far::reflector_as_peer(lab, &reflector, NEAR_ADDRESS, &families)?)?;
    let mut servers = Vec::new();
    for (at, router) in ROUTERS[1..].iter().enumerate() {
        for site in [SITES[at], far::SITES[at]] {
            fabric.add_site(&site)?;
            witness::count_arrivals(lab, &site)?;
        }
        daemons.extend(router.start(lab)?);
        edge.apply_tenant(SITES[at].customer, &(SITES[at].file() + &router.as_peer(lab)?))?;
        servers.push(WebServer::start_at(lab, far::SITES[at].host, FILE_BYTES[at])?);
    }
    let labels = [[edge.labels(SITES[0].customer)?, edge.labels(SITES[1].customer)?], far.labels];
    let capture = Capture::start(lab)?;
    KINDS.iter().try_for_each(|kind| kind.until_reached(lab))?;
    let mut sheet = Sheet::new();
    let name = if kind == FarEdge::Frr { "FRR" } else { "Nearstate" };
    sheet.figure("far edge", "", name, "");
    sheet.figure("kills", "the speaker", kills, "");
    let traffic = kill_under_traffic(lab, &mut provider, &servers, kills, &mut sheet)?;
    let stacks = judge_stacks(lab, capture, labels, &mut sheet)?;
    let mut crossed = 0;
    let mut resets = 0;
    for site in SITES.iter().chain(&far::SITES) {
        let [own, foreign] = witness::arrivals(lab, site)?;
        sheet.none(
            "pings of the other customer",
            &site.host.to_string(),
            foreign,
            Some(own + foreign),
        );
        crossed += foreign;
    }
    for router in &ROUTERS {
        let count = router.resets(lab)?.of_cluster;
        sheet.none("session resets", &router.name(), count, None);
        resets += count;
    }
    provider.edge.order(&format!("tenant remove {}", SITES[0].customer))?;
    let told = ROUTERS[1].ends_by_notification(lab)?;
    sheet.exactly("sessions told of a removal", &ROUTERS[1].name(), &told.to_string(), "2");
    let json = json!({
        "machine": crate::machine(), "far": name, "kills": kills, "traffic": traffic,
        "stacks": stacks, "crossed": crossed, "resets": resets,
    });
    Ok(sheet.into_report("edge", json))
}

/// Kills the speaker while each kind of traffic has pings and downloads.
fn kill_under_traffic(
    lab: &Lab,
    provider: &mut Provider<'_>,
    servers: &[WebServer],
    kills: u32,
    sheet: &mut Sheet,
) -> Result<Vec<Value>, LabError> {
    let pings = KINDS.iter().map(|kind| Pings::start(lab, kind.sites(), kind.family));
    let (pings, has_ended) = (pings.collect::<Result<Vec<_>, _>>()?, &AtomicBool::new(false));
    let downloads = std::thread::scope(|scope| {
        let threads = KINDS.map(|kind| {
            scope.spawn(move || kind.download(lab, servers[kind.customer].checksum, has_ended))
        });
        std::thread::sleep(CALM);
        let killed = (1..=kills).try_for_each(|turn| {
            let speaker = provider.speaker(None)?;
            eprintln!("{turn} of {kills}: n{speaker} is killed ...");
            provider.kill(speaker).map(|()| std::thread::sleep(CALM))
        });
        has_ended.store(true, Ordering::Relaxed);
        killed.map(|()| threads.map(|thread| thread.join().expect("downloads do not panic")))
    })?;
    let mut all = Vec::new();
    for ((kind, pings), downloads) in KINDS.iter().zip(pings).zip(downloads) {
        let name = kind.name();
        let pings = pings.end(lab)?;
        let lost = pings.sent.saturating_sub(pings.received);
        sheet.figure("pings lost", &name, format!("{lost} of {}", pings.sent), "");
        // Only the frames for a dead node are lost, until the switches notice its end.
        sheet.case(&name, (2 * lost > pings.sent).then(|| "most pings were lost".to_owned()));
        let failures = Vec::from_iter(downloads.iter().filter_map(|it| it.failure.as_deref()));
        sheet.none("downloads failed", &name, failures.len() as u64, Some(downloads.len() as u64));
        all.push(json!({
            "name": name, "pings": pings.sent, "pings_lost": lost, "downloads": downloads.len(),
            "failures": failures,
        }));
    }
    Ok(all)
}

/// Each ping has both labels before the core's router, and that of its customer after it.
fn judge_stacks(
    lab: &Lab,
    capture: Capture,
    [near, far]: [[[u32; 2]; 2]; 2],
    sheet: &mut Sheet,
) -> Result<Vec<Value>, LabError> {
    let mut seen = capture.end(lab)?;
    let mut all = Vec::new();
    for (is_reply, transport, labels) in [(false, TO_FAR, far), (true, TO_NEAR, near)] {
        for kind @ Kind { customer, family } in KINDS {
            let echo = Echo { length: LENGTHS[customer][family], is_reply };
            let mut stacks = Vec::from_iter(seen.remove(&echo).unwrap_or_default());
            stacks.sort_by_key(|stack| std::cmp::Reverse(stack.len()));
            let label = labels[customer][family];
            let name = kind.name();
            let figure = if is_reply { "labels of replies" } else { "labels of requests" };
            sheet.exactly(
                figure,
                &name,
                &stacks.join(", "),
                &format!("{transport}/{label}, {label}"),
            );
            all.push(json!({ "name": name, "is_reply": is_reply, "stacks": stacks }));
        }
    }
    Ok(all)
}
