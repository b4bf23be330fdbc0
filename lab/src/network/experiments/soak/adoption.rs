//! One long connection of a tenant brings its external port, which no NAT would choose.

use super::connections::{Connection, Pace};
use super::settings::address_of;
use super::sites::SHOP;
use super::sockets::Path;
use crate::network::address_plan::Host;
use crate::network::cluster::KEY_FILE;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER, Target};
use nearstate_nf_node::service::adoption::OpenConnection;
use std::error::Error;
use std::net::SocketAddr;

const INSIDE_PORT: u16 = 900;
/// With other low bits, so that the two entries lie in different slots.
const EXTERNAL_PORT: u16 = 701;

pub(super) const CONNECTION: Connection = Connection {
    name: "out, adopted",
    path: Path {
        from: SHOP.host,
        source: "10.1.0.2",
        to: Host::Servers,
        destination: "192.0.2.10:7003",
    },
    pace: Pace::Steady,
};

/// Lets the cluster adopt the connection if it is the one above. Returns its source port, or 0.
pub(super) fn prepare(lab: &Lab, connection: &Connection) -> Result<u16, LabError> {
    if connection.name != CONNECTION.name {
        return Ok(0);
    }
    adopt(lab).map_err(|error| LabError::Failed(format!("the adoption: {error}")))?;
    Ok(INSIDE_PORT)
}

fn adopt(lab: &Lab) -> Result<(), Box<dyn Error>> {
    let connection = OpenConnection {
        protocol: 6,
        inside: SocketAddr::new(CONNECTION.path.source.parse()?, INSIDE_PORT),
        external: ([203, 0, 113, 27], EXTERNAL_PORT).into(),
        remote: CONNECTION.path.destination(),
    };
    let target = Target::new(DEFAULT_CLUSTER, vec![address_of(1).parse()?]);
    let client = ClusterClient::new(target.with_key_file(Some(lab.directory().join(KEY_FILE))));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let outcomes = client.within_named(Some("shop")).await?.adopt(&[connection]).await?;
        Ok(outcomes.into_iter().collect::<Result<(), String>>()?)
    })
}

/// Whether a server sees the connection with another port than the adopted one.
pub(super) fn has_lost_port(server: SocketAddr, client: SocketAddr) -> bool {
    server.port() == CONNECTION.path.destination().port() && client.port() != EXTERNAL_PORT
}
