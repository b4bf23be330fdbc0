//! Tunnels through the middle: IPsec by strongSwan, and GRE by a PPTP client and server.
//!
//! Both run in user space, so the kernel needs no support for ESP or GRE. strongSwan sends ESP in
//! UDP, as it does behind every NAT.

use super::address_plan::{Host, SERVER, client};
use super::error::LabError;
use super::namespaces::{Lab, expect, find_program};
use super::system_under_test::{Daemon, until};
use std::os::unix::fs::PermissionsExt;

/// The address that IPsec clients reach through the tunnel.
pub(crate) const IPSEC_SERVER: &str = "10.99.0.1";
/// A PPP frame with its checksum: flag, address, control, protocol, text, FCS-16, flag.
const PPP_FRAME: &[u8] = b"~\xff}#\xc0!frame of the lab\x92\xa7~";

/// Starts both ends of the IPsec tunnel if strongSwan is installed. A client brings it up with
/// `swanctl --initiate --child lab`.
pub(super) fn start_ipsec(lab: &Lab) -> Result<Vec<Daemon>, LabError> {
    if find_program("charon-systemd").is_err() || find_program("swanctl").is_err() {
        return Ok(Vec::new());
    }
    lab.ip(Host::Servers, &format!("addr replace {IPSEC_SERVER}/32 dev lo\n"))?;
    lab.write("swanctl.conf", "swanctl {\n  load = random nonce pem\n}\n")?;
    let mut daemons = Vec::new();
    for (host, name, connection) in [
        (Host::Servers, "server", server_connection()),
        (Host::Clients, "client", client_connection()),
    ] {
        let config = lab.write(&format!("ipsec.{name}.conf"), &daemon_config(lab, name))?;
        let mut command = lab.command(host, "charon-systemd");
        command.env("STRONGSWAN_CONF", config);
        daemons.push(Daemon::start(lab, command, &format!("ipsec.{name}.log"))?);
        let file = lab.write(&format!("ipsec.{name}.swanctl"), &connection)?;
        until("strongSwan", || {
            let mut load = std::process::Command::new("swanctl");
            load.args(["--load-all", "--uri", &socket(lab, name), "--file"]).arg(&file);
            load.env("STRONGSWAN_CONF", lab.directory().join("swanctl.conf"));
            Ok(expect(&mut load).is_ok())
        })?;
    }
    Ok(daemons)
}

fn socket(lab: &Lab, name: &str) -> String {
    format!("unix://{}", lab.directory().join(format!("ipsec.{name}.vici")).display())
}

fn daemon_config(lab: &Lab, name: &str) -> String {
    format!(
        "charon-systemd {{\n  load = random nonce aes sha1 sha2 hmac kdf gmp vici socket-default \
         kernel-libipsec kernel-netlink\n  plugins {{\n    vici {{\n      socket = {}\n    }}\n  \
         }}\n}}\n",
        socket(lab, name)
    )
}

const PROPOSALS: &str = "version = 2\n  proposals = aes128-sha256-modp2048";
const CHILD: &str = "esp_proposals = aes128-sha256";
const SECRETS: &str = "secrets {\n  ike {\n    secret = only-in-this-lab\n  }\n}\n";

fn server_connection() -> String {
    format!(
        "connections {{\n lab {{\n  {PROPOSALS}\n  local_addrs = {SERVER}\n  pools = inner\n  \
         local {{\n   auth = psk\n   id = server\n  }}\n  remote {{\n   auth = psk\n  }}\n  \
         children {{\n   lab {{\n    {CHILD}\n    local_ts = {IPSEC_SERVER}/32\n   }}\n  }}\n }}\n\
         }}\npools {{\n inner {{\n  addrs = 10.98.0.0/24\n }}\n}}\n{SECRETS}"
    )
}

fn client_connection() -> String {
    format!(
        "connections {{\n lab {{\n  {PROPOSALS}\n  local_addrs = {}\n  remote_addrs = {SERVER}\n  \
         vips = 0.0.0.0\n  local {{\n   auth = psk\n   id = client\n  }}\n  remote {{\n   \
         auth = psk\n   id = server\n  }}\n  children {{\n   lab {{\n    {CHILD}\n    \
         remote_ts = {IPSEC_SERVER}/32\n   }}\n  }}\n }}\n}}\n{SECRETS}",
        client(0)
    )
}

/// Starts a PPTP server if one is installed. It returns every PPP frame that a client sends.
pub(super) fn start_pptp(lab: &Lab) -> Result<Option<Daemon>, LabError> {
    if find_program("pptpd").is_err() {
        return Ok(None);
    }
    let place = lab.directory();
    let frame = place.join("ppp.frame");
    std::fs::write(&frame, PPP_FRAME).map_err(LabError::file(&frame))?;
    // The server sends nothing before its PPP program has.
    let echo = format!("#!/bin/sh\nstty raw -echo\ncat {} >&0\nexec cat >&0\n", frame.display());
    let echo = lab.write("ppp.echo", &echo)?;
    let executable = std::fs::Permissions::from_mode(0o700);
    std::fs::set_permissions(&echo, executable).map_err(LabError::file(&echo))?;
    let config = format!(
        "ppp {}\noption /dev/null\nlocalip 10.97.0.1\nremoteip 10.97.0.2-20\nlisten {SERVER}\n\
         pidfile {}\nnoipparam\n",
        echo.display(),
        place.join("pptpd.pid").display()
    );
    let config = lab.write("pptpd.conf", &config)?;
    let mut command = lab.command(Host::Servers, "pptpd");
    command.args(["--fg", "--conf"]).arg(config);
    Daemon::start(lab, command, "pptpd.log").map(Some)
}
