//! Sets with feeds, and a tenant with the options of a balancer that replaces a proxy.

use super::super::connections::Pace;
use super::super::probes::{Probe, Protocol};
use super::super::runner::Runner;
use super::super::schedule::Target;
use super::super::settings::Variant;
use super::super::sites::POOLED;
use super::{EMPTY, Feature, connection, download, path};
use crate::network::address_plan::Host::{Clients, Servers};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::system_under_test::until;
use std::time::Duration;

/// The web server with the list. The hosts of the nodes reach it as they do the backends.
pub(in super::super) const LIST_SERVER: &str = "10.1.0.13:8081";
/// The addresses that the backends' name has in turn.
pub(in super::super) const POOL_ADDRESSES: [&str; 2] = ["10.1.0.2", "10.1.0.3"];
/// The host that both sets have at times.
const FED_HOST: &str = "192.0.2.10";
/// The time that nodes get for the chain of a download.
const CHAIN_DELAY: Duration = Duration::from_secs(2);

pub(super) const FEEDS: Feature = Feature {
    name: "sets with feeds",
    rules: |_| {
        ["deny out udp to @downloaded port 7110", "deny out udp to @timed port 7111"]
            .map(Into::into)
            .into()
    },
    tables: |_| {
        format!(
            "[[chain.set]]\nname = 'timed'\ntimeout_s = '30d'\n[[chain.set]]\n\
             name = 'downloaded'\nurl = 'http://{LIST_SERVER}/list'\ninterval_s = 1\n"
        )
    },
    probes: &[
        Probe {
            name: "by a download",
            protocol: Protocol::Udp,
            path: path(Clients, "10.1.0.4", Servers, "192.0.2.10:7110"),
            is_denied: |variant| variant.denies_by("feeds"),
        },
        Probe {
            name: "by a timed element",
            protocol: Protocol::Udp,
            path: path(Clients, "10.1.0.4", Servers, "192.0.2.10:7111"),
            is_denied: |variant| variant.denies_by("feeds"),
        },
    ],
    metric: "nearstate_feed_changed_timestamp_seconds",
    ..EMPTY
};

/// The steady connection keeps its address when the name loses that.
pub(super) const POOL: Feature = Feature {
    name: "names, ports and PROXY",
    clients: &[download("HTTP, PROXY header", Servers, "$CURL 203.0.113.29/file")],
    connections: &[connection(
        "in, by name",
        Pace::Steady,
        path(Servers, "192.0.2.10", POOLED.host, "203.0.113.29:7000"),
    )],
    metric: "nearstate_tenant_backend_up{backend=\"10.1.0.2:80\"",
    ..EMPTY
};

/// Its clients reach the limit only if units leak.
fn tenant() -> String {
    format!(
        "name = 'pool'\n[router.inside]\nvlan = {}\naddresses = ['{}/24']\n\
         [chain]\nfunctions = ['load-balancer']\n\
         dns = {{ servers = ['10.1.0.2'], interval_s = 1, hold_s = 3 }}\n\
         [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.29:80'\n\
         backends = [{{ endpoint = 'web.pool.test', max_connections = 20 }}]\n\
         source_nat = '{1}'\nproxy_protocol = 2\n\
         check = {{ fall = 20, starts_down = true, when_all_down = 'reject' }}\n\
         [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.29:6000-7999'\n\
         backends = [{{ endpoint = 'web.pool.test' }}]\n",
        POOLED.vlan, POOLED.gateway
    )
}

/// Writes the files of the web server and of the DNS server. Returns the address of the name.
pub(in super::super) fn write_files(
    lab: &Lab,
    variant: &Variant,
) -> Result<&'static str, LabError> {
    let listed = if variant.denies_by("feeds") { FED_HOST } else { "" };
    let address = POOL_ADDRESSES[variant.count("feeds") % POOL_ADDRESSES.len()];
    lab.write("ftp/list", &format!("198.51.100.0/24\n{listed}\n"))?;
    lab.write("pool.hosts", &format!("{address} web.pool.test\n")).map(|_| address)
}

pub(in super::super) fn set_up(runner: &mut Runner<'_>) -> Result<(), LabError> {
    runner.operator.apply("tenant", &tenant())?;
    follow_variant(runner).map(drop)
}

pub(in super::super) fn change(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    follow_variant(runner)
}

fn follow_variant(runner: &mut Runner<'_>) -> Result<String, LabError> {
    let address = write_files(runner.lab, &runner.variant)?;
    runner.servers.reload("pool-dns");
    let denies = runner.variant.denies_by("feeds");
    let verb = if denies { "add" } else { "remove" };
    let operator = &runner.operator;
    operator.run(&format!("sets {verb} timed {FED_HOST}"))?;
    operator.run("sets add timed 198.51.100.1 --timeout 20s")?;
    until("the download", || {
        Ok(operator.run("sets show downloaded")?.contains(FED_HOST) == denies)
    })?;
    let words = format!("backends --tenant pool {address}:80");
    until("the address", || Ok(operator.run(&words).is_ok_and(|it| !it.contains("drain"))))?;
    runner.watch_for(CHAIN_DELAY)?;
    Ok(format!("both sets {verb} {FED_HOST}, and the name has {address}"))
}
