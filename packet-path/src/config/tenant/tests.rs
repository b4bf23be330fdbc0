//! Tests of a tenant's file by itself.

use super::*;

const FILE: &str = r#"name = "acme"
[quota]
entries = 400
[router.inside]
vlan = 100
addresses = ["10.0.0.1/24"]
[chain]
functions = ["firewall", "nat"]
[chain.nat]
addresses = ["198.51.100.8/31"]
"#;

#[test]
fn a_file_grants_what_its_chain_uses() {
    let file = TenantFile::parse(&FILE.replace("[quota]", "[quota]\npackets-per-s = 7")).unwrap();
    let grant = file.grant();
    assert_eq!((file.quota.packets_per_s, grant.stream_bytes), (Some(7), 0));
    assert_eq!(grant.addresses, ["198.51.100.8/31".parse().unwrap()]);
    assert_eq!(grant.functions, ["firewall", "nat"]);
    assert!(file.shares_outside());
    TenantFile::parse(include_str!("../../../../examples/tenant.toml")).unwrap();
}

#[test]
fn an_error_names_its_line_and_what_to_do() {
    let top = "name = \"acme\"";
    let with = |key: &str| format!("{top}\n{key}");
    for (from, to, said) in [
        ("acme", "=cmd()", "line 1: `name` is \"=cmd()\": use 1 to 32 small letters"),
        ("acme", "-1", "no hyphen first"),
        ("acme", "default", "`nearstate config apply`"),
        (top, &with("slots = 3"), "line 2: `slots` must be a power of two"),
        (top, &with("functions = ['nat']"), "may not use firewall, only nat"),
        (top, &with("functions = ['firewall', 'nat', 'vpn']"), "has \"vpn\"; known are firewall"),
        (top, &with("addresses = ['198.51.100.8']"), "198.51.100.8/31 is no address of the tenant"),
        (top, &with("addresses = ['0.0.0.0/0']"), "which no host can have"),
        ("entries", "entires", "`entries`"),
        ("entries = 400", "packets_per_s = 0", "line 3: `quota.packets_per_s` is 0"),
        ("vlan = 100", "", "`router.inside.vlan` is missing"),
        ("vlan = 100", "vlan = 4095", "from 1 to 4094"),
        ("vlan = 100", "vlan = 100\nmac = '02:00:00:00:00:09'", "line 6: `router.inside.mac` has"),
        ("[chain]", "[chain]\ndetours = true", "only for the cluster's own chain"),
        ("[chain]", "[router.bgp]\nas = 1\n[chain]", "bgp"),
        ("\"198.51.100.8/31\"", "", "`addresses` is missing"),
    ] {
        let error = TenantFile::parse(&FILE.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(said), "{to}: {error}");
    }
}
