//! Routers and nodes on links without addresses, as in a leaf-spine fabric.

use super::daemons::{BIRD_COMMON, BIRD_EAGER, Brand, start_bird, start_frr};
use super::segments::{NODES_AS, Segment};
use crate::network::address_plan::INSIDE_V6;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::system_under_test::Daemon;

/// Starts a router with one session for both families on the cable to each host.
pub(super) fn start_router(
    lab: &Lab,
    brand: Brand,
    segment: &Segment,
) -> Result<Vec<Daemon>, LabError> {
    let Segment { router, router_as, behind: [v4, v6], .. } = *segment;
    let [id, _] = segment.of_router();
    let for_hosts = |line: &str| -> String {
        (1..=lab.config.nodes).map(|it| line.replace('@', &format!("n{it}"))).collect()
    };
    if brand == Brand::Frr {
        let peers = for_hosts("neighbor @ interface v6only peer-group NODES\n");
        let text = format!(
            "router bgp {router_as}\nbgp router-id {id}\nno bgp network import-check\n\
             no bgp ebgp-requires-policy\nneighbor NODES peer-group\nneighbor NODES bfd\n\
             neighbor NODES remote-as external\nneighbor NODES timers connect 2\n{peers}\
             address-family ipv4 unicast\nnetwork {v4}\nexit-address-family\n\
             address-family ipv6 unicast\nneighbor NODES activate\nnetwork {v6}\n"
        );
        return start_frr(lab, router, text, &[]);
    }
    let policy = "import all; export where source = RTS_STATIC;";
    let peers = for_hosts(&format!(
        "protocol bgp {{ local as {router_as}; neighbor range fe80::/64 external; bfd on;\n\
         interface \"@\"; dynamic name \"@_\"; {BIRD_EAGER}\n\
         ipv4 {{ extended next hop; {policy} }}; ipv6 {{ {policy} }}; }}\n"
    ));
    let tables = [("ipv4", v4), ("ipv6", v6)].map(|(family, behind)| {
        format!(
            "protocol kernel {{ merge paths on; {family} {{ export where source = RTS_BGP; }}; }}\n\
             protocol static {{ {family}; route {behind} blackhole; }}\n"
        )
    });
    let advertising = "protocol radv { interface \"n*\" { max ra interval 4; default lifetime 0;\n\
                       prefix ::/0 { skip; }; }; }\n";
    let text = format!("{BIRD_COMMON}router id {id};\n{advertising}{}{peers}", tables.concat());
    Ok(vec![start_bird(lab, router, &text)?])
}

/// Returns all of `[router]`, which is the same on each node.
pub(super) fn router_of_nodes() -> String {
    let sides =
        [("inside", "'default'".to_owned()), ("outside", format!("'pools', '{INSIDE_V6}'"))];
    let tables = sides.map(|(side, offers)| {
        format!(
            "[router.{side}]\naddresses = []\n[[router.bgp.peer]]\nattachment = '{side}'\n\
             as = 'external'\nbfd = true\nannounce = [{offers}]\naccept = ['all']\n"
        )
    });
    format!("[router.bgp]\nas = {NODES_AS}\n{}", tables.concat())
}
