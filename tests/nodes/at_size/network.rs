//! The network namespace of a check, and the BGP router in it.

use super::items;
use super::size::Size;
use super::switch::Cable;
use nearstate_placement::Side;
use nearstate_test_rig::command::ip;
use nearstate_test_rig::guards::KillOnDrop;
use nearstate_test_rig::wait::eventually;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub(super) const PROGRAMS: &[&str] = &["ip", "unshare", "timeout", "socat", "bird", "dnsmasq"];

/// Moves this thread, with its later threads and processes, into a new network namespace.
pub(super) fn enter_namespace() {
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "sh", "-c", "echo; exec cat"]);
    let mut holder =
        KillOnDrop(unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let namespace = File::open(format!("/proc/{}/ns/net", holder.id())).unwrap();
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    ip("link set lo up");
    // A new namespace queues only ten datagrams, so the router's links would lose most of a burst.
    std::fs::write("/proc/sys/net/unix/max_dgram_qlen", "512").unwrap();
}

/// Starts BIRD on two TAP interfaces. Returns its processes, and the other ends of the interfaces.
pub(super) fn start_router(directory: &Path, size: &Size) -> (Vec<KillOnDrop>, Vec<Cable>) {
    let mut processes = Vec::new();
    let mut cable = |name: &str, address: &str, side, vlan| {
        let path = directory.join(format!("{name}.switch"));
        let socket = UnixDatagram::bind(&path).unwrap();
        let mut socat = Command::new("socat");
        socat.arg(format!("TUN:{address},tun-name={name},tun-type=tap,iff-no-pi,iff-up"));
        socat.arg(format!("UNIX-SENDTO:{},bind={name}.tap", path.display()));
        processes.push(KillOnDrop(socat.current_dir(directory).spawn().unwrap()));
        eventually(|| socket.connect(directory.join(format!("{name}.tap"))));
        socket.set_nonblocking(true).unwrap();
        Cable { socket, side, vlan }
    };
    let cables = vec![
        cable("outer", "192.0.2.1/24", Side::Outside, None),
        cable("tenant", "10.0.0.2/24", Side::Inside, Some(items::vlan(1))),
    ];
    std::fs::write(directory.join("bird.conf"), items::bird(size)).unwrap();
    let mut bird = Command::new("bird");
    bird.args(["-f", "-c", "bird.conf", "-s", "bird.ctl"]).current_dir(directory);
    processes.push(KillOnDrop(bird.spawn().unwrap()));
    (processes, cables)
}

/// Waits until a process has written to its standard output. Returns false if it has ended without.
pub(super) fn prints_within(child: &Child, timeout: Duration) -> bool {
    let mut output = [PollFd::new(child.stdout.as_ref().unwrap(), PollFlags::IN)];
    poll(&mut output, Some(&timeout.try_into().unwrap())).unwrap();
    output[0].revents().contains(PollFlags::IN)
}
