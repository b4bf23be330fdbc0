//! Configures and asks a provider edge with the commands that its operator would use.

use crate::network::address_plan::{Host, control};
use crate::network::cluster::{KEY_FILE, PORT, host_of};
use crate::network::error::LabError;
use crate::network::experiments::bgp::nodes::program;
use crate::network::experiments::bgp::segments::NODES_AS;
use crate::network::namespaces::{Lab, expect};
use serde_json::Value;
use std::process::Command;

/// The addresses of both edges in the core.
pub(super) const NEAR_ADDRESS: &str = "10.255.0.1";
pub(super) const FAR_ADDRESS: &str = "10.255.0.2";
/// The metric with the prefixes in a node's tables.
pub(crate) const PREFIXES: &str = "nearstate_edge_prefixes";

/// One customer's attachment to an edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site {
    pub(super) customer: &'static str,
    pub(super) host: Host,
    pub(super) vlan: u16,
    /// The third group of its IPv6 addresses, and the second byte of its IPv4 addresses.
    pub(super) network: u8,
    /// The number in its route target.
    pub(super) target: u16,
}

impl Site {
    /// The edge has the number 1 on the link, and the site 2.
    pub(super) fn addresses(&self, number: u8) -> [String; 2] {
        let network = self.network;
        [format!("10.{network}.0.{number}"), format!("2001:db8:{network}::{number}")]
    }

    pub(super) fn networks(&self, number: u8) -> [String; 2] {
        let [v4, v6] = self.addresses(number);
        [v4 + "/24", v6 + "/64"]
    }

    /// Returns the addresses that an edge reaches only by the routes of the site's router.
    pub(super) fn behind(&self) -> [String; 2] {
        [format!("10.{}.1.1", self.network), format!("2001:db8:{}:1::1", self.network)]
    }

    /// Returns the file of its tenant, without peers. The distinguisher has the VLAN.
    pub(super) fn file(&self) -> String {
        let Self { customer, vlan, target, .. } = self;
        format!(
            "name = '{customer}'\n[quota]\nentries = 1000\n\
             [router.inside]\nvlan = {vlan}\naddresses = {:?}\n\
             [vpn]\ndistinguisher = '{NODES_AS}:{vlan}'\ntargets = ['{NODES_AS}:{target}']\n",
            self.networks(1)
        )
    }
}

/// The operator's view of one edge.
pub(crate) struct Edge<'a> {
    lab: &'a Lab,
    /// Where the commands run.
    host: Host,
    address: &'static str,
    /// The nodes that the commands ask.
    pub(super) nodes: Vec<String>,
}

pub(super) fn node_at(host: u16) -> String {
    format!("{}:{PORT}", control(host))
}

/// Returns the items of a list in an answer.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl<'a> Edge<'a> {
    /// The cluster on the lab's hosts.
    pub(crate) fn near(lab: &'a Lab) -> Self {
        let nodes = (1..=lab.config.nodes).map(node_at).collect();
        Self { lab, host: Host::Control, address: NEAR_ADDRESS, nodes }
    }

    /// The single node of a host.
    pub(super) fn far(lab: &'a Lab, host: Host) -> Self {
        Self { lab, host, address: FAR_ADDRESS, nodes: vec![format!("127.0.0.1:{PORT}")] }
    }

    fn command(&self, words: &str) -> Result<Command, LabError> {
        let mut command = self.lab.command(self.host, &program()?.to_string_lossy());
        command.args(words.split(' ')).args(["--node", &self.nodes.join(",")]);
        command.arg("--key-file").arg(self.lab.directory().join(KEY_FILE));
        Ok(command)
    }

    pub(super) fn order(&self, words: &str) -> Result<(), LabError> {
        expect(&mut self.command(words)?).map(drop)
    }

    /// Runs a command with `--json`. An answer counts also if the exit code reports a fault.
    pub(super) fn ask(&self, words: &str) -> Result<Value, LabError> {
        let output = self.command(words)?.arg("--json").output().map_err(LabError::file("ip"))?;
        serde_json::from_slice(&output.stdout).map_err(|_| LabError::Command {
            command: format!("nearstate {words}"),
            said: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }

    /// Applies the settings of the edge, with these transports and peers.
    pub(crate) fn apply(&self, tables: &str) -> Result<(), LabError> {
        let text = format!("asn = {NODES_AS}\naddress = '{}'\n{tables}", self.address);
        let file = self.lab.write(&format!("edge-{}.toml", self.host), &text)?;
        self.order(&format!("edge apply {}", file.display()))
    }

    pub(super) fn apply_tenant(&self, name: &str, text: &str) -> Result<(), LabError> {
        let file = self.lab.write(&format!("tenant-{}-{name}.toml", self.host), text)?;
        self.order(&format!("tenant apply {}", file.display()))
    }

    /// Returns the host of the speaker, if a node answers as that.
    pub(super) fn speaker(&self) -> Option<u16> {
        host_of(self.ask("edge sessions").ok()?["speaker"].as_str()?)
    }

    /// Returns the table of a customer at each node.
    pub(super) fn tables(&self, customer: &str) -> Result<Vec<Value>, LabError> {
        let answer = self.ask("edge tables")?;
        let of_node = |node: &Value| {
            let table = items(&node["tables"]).iter().find(|table| table["name"] == customer);
            table.cloned().unwrap_or_default()
        };
        Ok(items(&answer["nodes"]).iter().map(of_node).collect())
    }

    /// Returns the labels of a customer for IPv4 and IPv6.
    pub(super) fn labels(&self, customer: &str) -> Result<[u32; 2], LabError> {
        let mut labels = None;
        crate::network::system_under_test::until("the table of a customer", || {
            let of_table = |table: &Value| serde_json::from_value(table["labels"].clone()).ok();
            labels = self.tables(customer)?.iter().find_map(of_table);
            Ok(labels.is_some())
        })?;
        Ok(labels.unwrap_or_default())
    }
}
