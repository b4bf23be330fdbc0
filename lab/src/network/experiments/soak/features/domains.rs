//! An allow list of domains for the office.

use super::super::probes::Protocol;
use super::super::settings::action;
use super::{EMPTY, Feature, denied, download, path};
use crate::network::address_plan::Host::{Clients, Servers};

/// Other clients at port 80 send no name, and follow the later rules.
pub(super) const DOMAINS: Feature = Feature {
    name: "domains",
    rules: |variant| {
        vec![
            "allow out tcp from 10.1.0.8/31 to any port 80 domain @web log name web".to_owned(),
            format!("{} out tcp port 7112 domain not @web", action(variant.denies)),
        ]
    },
    tables: |_| "[[chain.set]]\nname = 'web'\ndomains = true\nelements = ['.lab.test']\n".into(),
    clients: &[download(
        "HTTP, allowed domain",
        Clients,
        "$CURL --interface 10.1.0.9 --connect-to ::192.0.2.10: www.lab.test/file",
    )],
    probes: &[denied(
        "by its domain",
        Protocol::Http,
        path(Clients, "10.1.0.9", Servers, "192.0.2.10:7112"),
    )],
    metric: "nearstate_function_events_total{counter=\"allowed\",function=\"firewall\",\
             label=\"web\"",
    ..EMPTY
};
