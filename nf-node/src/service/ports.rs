//! Opens the ports of a configuration, through which packets come.

use super::join::host_wait;
use super::join::identify::port_names;
use super::{NodeError, routing};
use crate::config::node::{NodeConfig, PortConfig};
use crate::config::pipes::Pipes;
use crate::counters::{Counters, Event};
use crate::frame::LinkNumber;
use crate::kernel_path::is_offered_on;
use crate::port::Port;
use crate::port::capture::{CaptureError, CaptureReader};
use crate::port::capture_output::CaptureFile;
use crate::port::capture_port::{Outputs, PcapPort, SideRule};
use crate::port::interface::Interface;
use crate::port::link::{LinkError, LinkKind, LinkPort, Wanted};
use crate::port::shm::{self, ShmPort};
use crate::router::layout::Layout;
use nearstate_placement::Side;
use nearstate_store::host::own_files::RunFiles;
use std::future::Future;
use std::num::NonZero;
use std::path::Path;
use std::pin::Pin;
use std::thread;

/// Returns the names of the port for users and launchers. That of a capture is its file.
pub(super) fn port_words(config: &NodeConfig) -> Vec<String> {
    match &config.port {
        PortConfig::Pcap { input, .. } => vec![input.display().to_string()],
        _ => port_names(config),
    }
}

/// Opens the ports of all packet threads once the interfaces exist. Returns `None` if `asked`
/// resolves first.
pub(super) async fn wait_for_ports(
    config: &NodeConfig,
    asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
) -> Result<Option<Vec<Box<dyn Port>>>, NodeError> {
    tokio::select! {
        () = host_wait::wait_for_interfaces(config) => open_ports(config).map(Some),
        () = asked => Ok(None),
    }
}

/// Returns the number of packet threads that the configuration asks for.
fn pipes_wanted(config: &NodeConfig) -> usize {
    let is_file = matches!(config.port, PortConfig::Shm { .. } | PortConfig::Pcap { .. });
    if is_file && config.pipes == Pipes::Auto {
        return 1;
    }
    config.pipes.count(processors())
}

/// Returns the number of processors that this process may use.
pub(super) fn processors() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// Opens a port for each packet thread. There may be fewer than the configuration asks for.
fn open_ports(config: &NodeConfig) -> Result<Vec<Box<dyn Port>>, NodeError> {
    open(config, pipes_wanted(config))
}

/// Reports and counts packet threads that lack a queue or a processor.
pub(super) fn report_shortage(config: &NodeConfig, pipes: usize, counters: &Counters) {
    let wanted = pipes_wanted(config);
    let processors = processors();
    if pipes < wanted && config.pipes != Pipes::Auto {
        counters.add(Event::PipesWithoutQueue, (wanted - pipes) as u64);
        tracing::warn!(
            pipes,
            wanted,
            "the node has fewer packet threads than `pipes` names: each needs a receive queue of \
             both interfaces (`ethtool -L` sets their number), and a capture has one"
        );
    }
    if pipes > processors {
        counters.add(Event::PipesWithoutProcessor, (pipes - processors) as u64);
        tracing::warn!(
            pipes,
            processors,
            "the node has more packet threads than processors, so they wait for each other: lower \
             `pipes`"
        );
    }
}

/// Opens the port of a node with one packet thread.
pub(super) fn open_port(config: &NodeConfig) -> Result<Box<dyn Port>, NodeError> {
    Ok(open(config, 1)?.remove(0))
}

/// Opens at most `pipes` ports, at least one.
fn open(config: &NodeConfig, pipes: usize) -> Result<Vec<Box<dyn Port>>, NodeError> {
    let one_sided = config.router.as_ref().filter(|router| router.has_one_side());
    let (kind, inside, outside) = match &config.port {
        PortConfig::Shm { path, ring } => {
            let ring = *ring as usize;
            return (0..pipes)
                .map(|pipe| open_ring(&shm::path_of_pipe(path, pipe), ring))
                .collect();
        }
        PortConfig::Pcap { input, inside_output, outside_output } => {
            let rule = SideRule::inside_hosts(config.chain.inside.clone());
            let port = open_capture(input, [inside_output, outside_output], rule)?;
            return Ok(vec![Box::new(port)]);
        }
        // XDP sockets would take the frames of the host too.
        PortConfig::Auto { inside, outside } if one_sided.is_some() => {
            (LinkKind::Packet, inside, outside)
        }
        PortConfig::Auto { inside, outside } => (LinkKind::Best, inside, outside),
        PortConfig::AfXdp { inside, outside } => (LinkKind::Xdp, inside, outside),
        PortConfig::AfPacket { inside, outside } => (LinkKind::Packet, inside, outside),
        PortConfig::Dpdk { eal, inside, outside } => (LinkKind::Dpdk(eal), inside, outside),
        PortConfig::Tap { inside, outside } => (LinkKind::Tap, inside, outside),
    };
    let layout = config.router.as_ref().map(|router| routing::layout_of(config, router));
    let wants_kernel_path = config.kernel_path && layout.is_some();
    let is_offered = |name| Interface::find(name).is_ok_and(|it| is_offered_on(it.index).is_ok());
    let has_kernel_path = kind == LinkKind::Best && wants_kernel_path && is_offered(inside);
    let wanted = |number: LinkNumber| {
        let further = layout.as_ref().and_then(|it| it.link(number)?.name.as_deref());
        let name =
            further.unwrap_or(if number.side() == Some(Side::Inside) { inside } else { outside });
        let on_link = layout.iter().flat_map(Layout::attachments).filter(|it| it.link == number);
        Wanted { name, number, has_kernel_path, mtu: on_link.filter_map(|it| it.config.mtu).max() }
    };
    let interfaces: Vec<Wanted<'_>> = match &layout {
        Some(layout) => layout.link_numbers().map(wanted).collect(),
        None => [Side::Inside, Side::Outside].map(|side| wanted(side.into())).into(),
    };
    let ports = LinkPort::open_wanted(kind, &interfaces, pipes).map_err(|error| {
        let key = if let LinkError::Interface { key, .. } = &error { key } else { "port" };
        NodeError::Port { key, reason: error.to_string() }
    })?;
    // A configured Ethernet address may be that of the interface.
    if one_sided.is_some_and(|it| it.inside.mac.or(it.inside.node_mac).is_none())
        && let Some(Err(error)) =
            ports[0].packet_sockets().map(|it| it.ignore_host(Side::Inside.into()))
    {
        return Err(NodeError::Port { key: "port.inside", reason: error.to_string() });
    }
    Ok(ports.into_iter().map(|port| Box::new(port) as _).collect())
}

fn open_ring(path: &Path, ring: usize) -> Result<Box<dyn Port>, NodeError> {
    match ShmPort::create(path, ring) {
        Ok(port) => Ok(Box::new(port)),
        Err(error) => Err(NodeError::Port { key: "port.path", reason: error.to_string() }),
    }
}

fn open_capture(
    input: &Path,
    [inside, outside]: [&Path; 2],
    rule: SideRule,
) -> Result<PcapPort, NodeError> {
    let at = |key| move |error: CaptureError| NodeError::Port { key, reason: error.to_string() };
    let reader = CaptureReader::open(input).map_err(at("port.input"))?;
    // No file is emptied before it is certain that none of them is the capture that is read.
    let mut files = RunFiles::reading(input);
    let mut open = |path, key| CaptureFile::open(path, &mut files).map_err(at(key));
    let inside = open(inside, "port.inside_output")?;
    let outside = open(outside, "port.outside_output")?;
    let outputs = Outputs {
        inside: Some(inside.begin().map_err(at("port.inside_output"))?),
        outside: Some(outside.begin().map_err(at("port.outside_output"))?),
    };
    Ok(PcapPort::new(reader, outputs, rule))
}
