//! Connections that end after the hellos of TLS. Without cryptography the gateway is their limit.

use crate::network::address_plan::{Host, SERVER, client};
use crate::network::error::LabError;
use crate::network::experiments::speed::meter;
use crate::network::namespaces::Lab;
use futures::future::try_join_all;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

const AT_ONCE: u16 = 64;
/// The last connections get this time to end.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn serve(listener: &TcpListener, [hello, answer]: &[Vec<u8>; 2]) -> io::Result<()> {
    let mut received = hello.clone();
    loop {
        let (mut stream, _) = listener.accept().await?;
        stream.read_exact(&mut received).await?;
        stream.write_all(answer).await?;
    }
}

async fn call(from: SocketAddr, to: SocketAddr, [hello, answer]: &[Vec<u8>; 2]) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(from)?;
    let mut stream = socket.connect(to).await?;
    stream.write_all(hello).await?;
    let mut received = Vec::with_capacity(2 * answer.len());
    stream.read_to_end(&mut received).await?;
    if received == *answer { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Runs both ends in one thread.
pub(super) fn per_s(lab: &Lab, hellos: &[Vec<u8>; 2], time: Duration) -> Result<f64, LabError> {
    let listener = lab.at(Host::Servers, || std::net::TcpListener::bind((SERVER, 0)))?;
    let answered = &AtomicU64::new(0);
    let exchange = async |ended: &AtomicBool| {
        listener.set_nonblocking(true)?;
        let listener = &TcpListener::from_std(listener)?;
        let to = listener.local_addr()?;
        let clients = (0..AT_ONCE).map(async |number| {
            let from =
                format!("{}:0", client(number % lab.config.clients)).parse().expect("an address");
            while !ended.load(Relaxed) {
                call(from, to, hellos).await?;
                answered.fetch_add(1, Relaxed);
            }
            Ok(())
        });
        tokio::select! {
            failed = try_join_all((0..AT_ONCE).map(|_| serve(listener, hellos))) => failed,
            done = tokio::time::timeout(time + TIMEOUT, try_join_all(clients)) => done?,
        }
    };
    let generator = |ended: &AtomicBool| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        lab.at(Host::Clients, || runtime?.block_on(exchange(ended)).map(drop))
    };
    Ok(meter::measure([generator].into_iter(), || Ok(answered.load(Relaxed)), time)?.rate)
}
