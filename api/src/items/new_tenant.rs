//! Writes the file of a usual tenant: one VLAN behind a firewall and a NAT. Pure.

use serde::Deserialize;
use toml_edit::Value;

#[derive(Clone, Debug, Deserialize)]
pub struct NewTenant {
    pub name: String,
    pub vlan: u16,
    /// The gateway's address in that VLAN, with its prefix length.
    pub gateway: String,
    /// The external address or prefix.
    pub address: String,
}

impl NewTenant {
    pub fn file(&self) -> String {
        let [name, gateway, address] =
            [&self.name, &self.gateway, &self.address].map(|it| Value::from(it.trim()));
        format!(
            r#"name = {name}
# What its chain may use.
addresses = [{address}]
functions = ["firewall", "nat", "load-balancer"]

[router.inside]
vlan = {}
addresses = [{gateway}]

[chain]
functions = ["firewall", "nat"]

[chain.nat]
addresses = [{address}]
mapping = "address-and-port-dependent"
"#,
            self.vlan
        )
    }
}
