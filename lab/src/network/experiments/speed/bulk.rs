//! Generates TCP downloads without copying their data.
//!
//! The server sends pages of a file in memory (`sendfile`), and the client discards them unread
//! (`MSG_TRUNC`). One thread serves both ends of a download, so no packet has to wake a receiver.

use super::meter::{self, Reading};
use super::route::Route;
use crate::network::error::LabError;
use crate::network::experiments::CONGESTION_CONTROL;
use crate::network::namespaces::Lab;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, openat, sendfile};
use rustix::io::Errno;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use rustix::net::sockopt::{Timeout, set_socket_linger, set_socket_timeout, set_tcp_congestion};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Number of parallel downloads.
pub(super) const DOWNLOADS: u16 = 4;
/// Size of the file, which the server sends again and again: one huge page.
const FILE_BYTES: usize = 2 << 20;
/// Most bytes that one call discards.
const DISCARD_BYTES: usize = 4 * FILE_BYTES;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait of a download before it checks for the end of the measurement.
const WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// Measures the bytes of payload per second that reach the clients. Client and server first
/// exchange their `hellos`.
pub(crate) fn measure(
    lab: &Lab,
    route: Route,
    hellos: &[Vec<u8>; 2],
    time: Duration,
) -> Result<Reading, LabError> {
    let listener = lab.at(route.server_host(), || {
        let listener = TcpListener::bind((route.server_address(), 0))?;
        set_tcp_congestion(&listener, CONGESTION_CONTROL)?;
        set_socket_timeout(&listener, Timeout::Recv, Some(CONNECT_TIMEOUT))?;
        Ok(listener)
    })?;
    let open = |number| {
        let from = format!("{}:0", route.client_address(lab, number)).parse().expect("an address");
        lab.at(route.client_host(), || Download::open(from, &listener, hellos))
    };
    let downloads = (0..DOWNLOADS).map(open).collect::<Result<Vec<_>, _>>()?;
    let received = &AtomicU64::new(0);
    let generators = downloads.iter().map(|download| {
        move |ended: &AtomicBool| download.run(received, ended).map_err(LabError::socket)
    });
    meter::measure(generators, || Ok(received.load(Ordering::Relaxed)), time)
}

/// Both ends of a connection.
struct Download {
    client: TcpStream,
    server: TcpStream,
    /// Each download has its own pages, or the processors would contend for their reference counts.
    file: File,
}

impl Download {
    fn open(from: SocketAddr, listener: &TcpListener, hellos: &[Vec<u8>; 2]) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        let client =
            rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        rustix::net::bind(&client, &from)?;
        set_socket_timeout(&client, Timeout::Send, Some(CONNECT_TIMEOUT))?;
        rustix::net::connect(&client, &listener.local_addr()?)?;
        let client = TcpStream::from(client);
        let (server, _) = listener.accept()?;
        for (hello, [mut from, mut to]) in
            hellos.iter().zip([[&client, &server], [&server, &client]])
        {
            to.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            from.write_all(hello)?;
            to.read_exact(&mut hello.clone())?;
        }
        for end in [&client, &server] {
            end.set_nonblocking(true)?;
            // Closing resets the connection, so that its data does not reach the next measurement.
            set_socket_linger(end, Some(Duration::ZERO))?;
        }
        Ok(Self { client, server, file: file_in_memory()? })
    }

    fn run(&self, received: &AtomicU64, ended: &AtomicBool) -> io::Result<()> {
        // The kernel only needs its length, and never writes to it.
        let mut room = vec![0_u8; DISCARD_BYTES];
        while !ended.load(Ordering::Relaxed) {
            let sent = moved(sendfile(&self.server, &self.file, Some(&mut 0), FILE_BYTES))?;
            let discarded = rustix::net::recv(&self.client, &mut room[..], RecvFlags::TRUNC);
            let discarded = moved(discarded.map(|(_, bytes)| bytes))?;
            received.fetch_add(discarded as u64, Ordering::Relaxed);
            if sent + discarded == 0 {
                let server = PollFd::new(&self.server, PollFlags::OUT);
                moved(poll(&mut [server, PollFd::new(&self.client, PollFlags::IN)], Some(&WAIT)))?;
            }
        }
        Ok(())
    }
}

/// Creates the file on a huge page, because `sendfile` pays for each page that it looks up.
///
/// The file has a file system of its own, which is mounted nowhere and ends with the file.
fn file_in_memory() -> io::Result<File> {
    let settings = mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    // A kernel without huge pages refuses this, and takes small ones.
    let _ = mount::fsconfig_set_string(&settings, "huge", "always");
    mount::fsconfig_create(&settings)?;
    let root = mount::fsmount(&settings, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let flags = OFlags::CREATE | OFlags::RDWR | OFlags::CLOEXEC;
    let mut file = File::from(openat(&root, "content", flags, Mode::RUSR)?);
    file.write_all(&vec![0x55; FILE_BYTES])?;
    Ok(file)
}

/// The result of a call, or 0 if the call would block or was interrupted.
fn moved(result: Result<usize, Errno>) -> io::Result<usize> {
    match result {
        Err(Errno::AGAIN | Errno::INTR) => Ok(0),
        result => Ok(result?),
    }
}
