//! Linux's TCP, with its long frames, through a rate limiter on two nodes.

use crate::rig::{CLIENT, NODES, Rig, SERVER, can_use};
use nearstate_test_rig::node_file;
use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

const BITS_PER_S: u64 = 20_000_000;
const PIECE_BYTES: u64 = 8_192;
/// The payload of a full segment, and the length of its frame, at the rig's MTU.
const PAYLOAD_SHARE: f64 = 1348.0 / 1414.0;

/// Downloads what the limit allows in some seconds. Returns the reached share of the rate.
fn download(rig: &Rig, connections: u64, seconds: u64) -> f64 {
    let wanted = BITS_PER_S / 8 * seconds;
    let listener = rig.inside(SERVER, || TcpListener::bind("192.0.2.9:0")).unwrap();
    let connect = |_| {
        let client = rig.inside(CLIENT, || TcpStream::connect(listener.local_addr()?)).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        (client, listener.accept().unwrap().0)
    };
    let pairs: Vec<_> = (0..connections).map(connect).collect();
    let (began, received) = (Instant::now(), &AtomicU64::new(0));
    let receive = |client: TcpStream| {
        while received.load(Relaxed) < wanted {
            let piece = io::copy(&mut (&client).take(PIECE_BYTES), &mut io::sink()).unwrap();
            assert_eq!(piece, PIECE_BYTES);
            received.fetch_add(piece, Relaxed);
        }
        began.elapsed()
    };
    let took = std::thread::scope(|scope| {
        let start = |(client, server): (TcpStream, TcpStream)| {
            let mut sender = server.try_clone().unwrap();
            scope.spawn(move || io::copy(&mut io::repeat(7).take(2 * wanted), &mut sender));
            scope.spawn(move || {
                let took = receive(client);
                // Ends the sender, unless the client's reset has done so.
                let _ = server.shutdown(Shutdown::Both);
                took
            })
        };
        let receivers: Vec<_> = pairs.into_iter().map(start).collect();
        receivers.into_iter().map(|it| it.join().unwrap()).min().unwrap()
    });
    seconds as f64 / PAYLOAD_SHARE / took.as_secs_f64()
}

/// `NEARSTATE_LIMITED_S` sets the length of each download, for the figures of the manual.
#[test]
fn downloads_complete_through_a_limit_that_the_kernel_path_does_not_bypass() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let rig = Rig::new(2);
    let start = |node, start: &str| {
        let command = rig.configure(node, "af-packet", start);
        let limit =
            format!("[[chain.rate_limiter.limit]]\nname = 'all'\nrate = '{BITS_PER_S} bps'");
        rig.edit(node, |text| {
            let text = text.replace(r#"["firewall""#, r#"["rate-limiter", "firewall""#);
            format!("{text}\n{limit}")
        });
        rig.start(NODES, &command)
    };
    let _nodes = [start(1, &node_file::form(2)), start(2, &node_file::join("127.0.0.1:7001"))];
    let seconds = std::env::var("NEARSTATE_LIMITED_S").map_or(1, |text| text.parse().unwrap());
    for connections in [1, 8] {
        let share = download(&rig, connections, seconds);
        println!("{connections} connections: {share:.3} of the rate");
        // A busy machine only lowers the share. The burst and the error are below half a second.
        assert!(share < seconds as f64 / (seconds as f64 - 0.5));
    }
}
