//! `lab run connections --minutes N`: one external address carries all that the machine can open.
//!
//! Ports and entries must become free as fast as new connections take them.

use super::clients::Clients;
use super::gateways::Gateway;
use super::hosts::Hosts;
use super::{Function, LOADS};
use crate::network::address_plan::Host;
use crate::network::check::Case;
use crate::network::error::LabError;
use crate::network::experiments::speed::meter::Reading;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable, grouped};
use serde_json::json;
use std::net::SocketAddrV4;
use std::ops::Range;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
/// The last bytes of the servers' addresses.
const SERVERS: Range<u8> = 50..150;
/// A closed connection keeps its port for the TIME-WAIT of Linux.
const CHAIN: &str = "functions = ['firewall', 'nat']\nfirewall.check_handshake = false\n\
    timeouts.tcp_transitory_s = 60\n\
    nat = { addresses = ['203.0.113.1'], mapping = 'address-and-port-dependent' }";
/// Room in all tables: three entries for a minute, at about 30,000 connections a second.
const ENTRIES: u32 = 6_000_000;

pub(super) fn run(lab: &Lab, minutes: u32) -> Result<LabReport, LabError> {
    let hosts = Hosts::start(lab, Function::ServerNat)?;
    let change_servers = |verb: &str| {
        let lines = SERVERS.map(|host| format!("addr {verb} 192.0.2.{host}/32 dev eth0\n"));
        lab.ip(Host::Servers, &lines.collect::<String>())
    };
    change_servers("replace")?;
    let report = measure(lab, &hosts, minutes);
    change_servers("del").and(report)
}

fn measure(lab: &Lab, hosts: &Hosts<'_>, minutes: u32) -> Result<LabReport, LabError> {
    let lab = &mut Gateway::Switch.configure(lab, Function::ServerNat, MINUTE);
    lab.config.table_capacity = Some(ENTRIES / u32::from(lab.config.nodes));
    lab.config.chain = toml::from_str(CHAIN).expect("this is a chain");
    let _running = Gateway::Switch.start(lab, Function::ServerNat)?;
    let servers = SERVERS.map(|host| SocketAddrV4::new([192, 0, 2, host].into(), 80)).collect();
    let clients = Clients { servers, ..hosts.clients(LOADS[0]) };
    let columns = ["minute", "connections/s", "busy processors", "failed"];
    let mut table = TextTable::new(&columns.map(|title| (title, Align::Right)));
    let mut rows = Vec::new();
    let mut cases = Vec::new();
    for minute in 1..=minutes {
        eprintln!("minute {minute} ...");
        let (Reading { rate, busy_processors }, exchanges) = hosts.measure(&clients, MINUTE)?;
        let failed = exchanges.failed;
        let all = exchanges.times_us.len() as u64 + failed;
        let busy = format!("{busy_processors:.2}");
        table.row(vec![minute.to_string(), grouped(rate as u64), busy, grouped(failed)], None);
        rows.push(
            json!({ "per_second": rate, "busy_processors": busy_processors, "failed": failed }),
        );
        let name = format!("minute {minute}");
        cases.push(Case::counted(System::Cluster, &name, failed, all, "requests failed"));
    }
    let legend = format!(
        "HTTP to {} servers through one external address. The tables have room for {} entries.",
        SERVERS.len(),
        grouped(ENTRIES.into())
    );
    table.row(Vec::new(), Some(legend));
    let json = json!({ "minutes": rows, "table_entries": ENTRIES });
    Ok(LabReport { name: "connections", table, json, plot: None, cases: Some(cases) })
}
