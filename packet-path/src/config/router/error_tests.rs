//! The errors of attachments and sessions, each with its message.

use super::*;

const BASE: &str = r#"
    [inside]
    addresses = ["10.0.0.1/24"]
    [outside]
    addresses = ["192.0.2.2/24"]
"#;
const DMZ: &str = "[[attachment]]\nname = 'dmz'\nzone = 'dmz'\ninterface = 'eth1'\n";
const PEER: &str = "[bgp]\nas = 65001\n[[bgp.peer]]\nas = 65000\n";

fn check(more: &str) -> Result<RouterConfig, String> {
    let config: RouterConfig =
        toml::from_str(&format!("{BASE}{more}")).map_err(|e| e.to_string())?;
    let port = Some(PortNames { inside: "eth1", outside: "eth2" });
    config.check_attachments(port).map_err(|error| error.to_string())?;
    config.check().map_err(|error| error.to_string())?;
    config.check_sessions().map_err(|error| error.to_string())?;
    Ok(config)
}

#[test]
fn each_wrong_attachment_or_session_names_its_key_and_the_remedy() {
    let dmz = |more: &str| format!("{DMZ}{more}");
    let tagged = |more: &str| dmz(&format!("vlan = 7\naddresses = ['10.0.1.1/24']\n{more}"));
    let own = "node-addresses = ['192.0.2.11']\n";
    for (text, expected) in [
        (dmz("addresses = ['10.0.1.1/24']"), "another than that of inside, on the same interface"),
        (dmz("vlan = 4095\naddresses = ['10.0.1.1/24']"), "`vlan` is 4095 at the attachment dmz"),
        (dmz("vlan = 7\naddresses = ['10.0.0.129/25']"), "does not overlap 10.0.0.0/24 at inside"),
        (dmz("vlan = 7\naddresses = []"), "`addresses` is missing at the attachment dmz"),
        (tagged("mac = '02:00:00:00:00:07'"), "the first attachment of an interface sets it"),
        (tagged("") + &tagged(""), "that no other attachment has"),
        (tagged("routes = ['default via 10.9.0.1']"), "none of the networks"),
        ("zone = 'dmz'".to_owned(), "belong to [[router.attachment]]"),
        ("node-addresses = ['192.0.2.2']".to_owned(), "all nodes share those"),
        ("node-addresses = ['192.0.3.2']".to_owned(), "in a network of `addresses`"),
        ("routes = ['default via 192.0.2.1 bfd']".to_owned(), "for BFD with 192.0.2.1"),
        ("routes = ['default via 192.0.2.1 bdf']".to_owned(), "none of `onlink`, `bfd`, `weight`"),
        ("advertisements.search = ['a..b']".to_owned(), "as example.com"),
        ("advertisements.nat64-prefix = '64:ff9b::/95'".to_owned(), "or 96 bits"),
        (format!("{PEER}address = '192.0.2.1'"), "for the BGP peer 192.0.2.1"),
        (format!("{PEER}address = 'fe80::1'"), "needs `attachment`"),
        (format!("{own}{PEER}address = '198.51.100.1'"), "a route with `multihop`"),
        (format!("{own}{PEER}address = '192.0.2.11'"), "none of this node"),
        (format!("{own}{PEER}address = '192.0.2.1'\nhold-time-s = 2"), "0 or at least 3"),
        (format!("{own}{PEER}address = '192.0.2.1'\nfamilies = ['vpnv4']"), "nearstate edge apply"),
    ] {
        let error = check(&text).unwrap_err();
        assert!(error.contains(expected), "{text}\n{error}");
    }
}

#[test]
fn a_configuration_with_all_parts_is_written_as_it_was_read() {
    let text = format!(
        "node-addresses = ['192.0.2.11']\nroutes = ['default via 192.0.2.1 onlink bfd']\n\
         {DMZ}vlan = 7\naddresses = ['2001:db8:7::1/64']\nadvertisements.dns = ['2001:db8::53']\n\
         {PEER}address = 'fe80::1'\nattachment = 'dmz'\nannounce = ['pools', 'default']\n\
         accept = ['deny 10.0.0.0/8 le 32', 'all']\ncommunities = ['65000:1', 'no-export']\n"
    );
    let config = check(&text).unwrap();
    assert_eq!(toml::from_str::<RouterConfig>(&toml::to_string(&config).unwrap()), Ok(config));
}
