//! A BGP peer behind a neighbour of the edge. It gives that router routes for the edge, and keeps
//! the routes that the router has from the edge.
//!
//! So the lab knows what each router should have, and sees every route that one loses.

use super::messages::{self, Change, HEADER_BYTES, KEEPALIVE, Key, UPDATE, Voice};
use super::routers::Router;
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::switches::cable;
use crate::network::system_under_test::until;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The host of all feeders.
pub(super) const FEEDERS: Host = Host::Added("feeders");
/// The network with their addresses, which are the next hops of their VPN routes.
pub(super) const FEEDERS_NETWORK: &str = "172.30.0.0/16";

/// The label of each destination.
pub(super) type Table = BTreeMap<Key, u32>;

/// What a router has told its feeder.
#[derive(Debug, Default)]
pub(super) struct Heard {
    pub(super) routes: Table,
    pub(super) withdrawals: u64,
    /// Why the session is over.
    pub(super) end: Option<String>,
}

/// See the module's text.
pub(super) struct Feeder {
    voice: Voice,
    stream: TcpStream,
    /// The distinguisher of its routes.
    pub(super) distinguisher: u32,
    /// Its present routes. Their lock also keeps messages whole.
    announced: Mutex<Table>,
    heard: Arc<Mutex<Heard>>,
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a prefix that only the feeder of one router has. `number` has up to 20 bits.
pub(super) fn prefix(router: u8, number: u32, is_ipv6: bool) -> IpNet {
    let place = u32::from(router + 2) << 20 | number;
    match is_ipv6 {
        false => IpNet::new_assert(Ipv4Addr::from_bits(place << 8).into(), 24),
        true => {
            let bits = (0x2001_0db8 << 32 | 1 << 31 | u128::from(place)) << 64;
            IpNet::new_assert(Ipv6Addr::from_bits(bits).into(), 64)
        }
    }
}

/// Tells whether [`prefix`] can return this.
pub(super) fn is_fed(prefix: IpNet) -> bool {
    match prefix.addr() {
        IpAddr::V4(address) => (32..128).contains(&address.octets()[0]),
        IpAddr::V6(address) => address.segments()[2] >= 0x8000,
    }
}

impl Feeder {
    /// Joins the host of a router to that of the feeders.
    pub(super) fn wire(lab: &Lab, router: &Router) -> Result<(), LabError> {
        let name = router.host().to_string();
        let ends = [(router.host(), "feeder"), (FEEDERS, &name)];
        cable(lab, ends)?;
        (1..).zip(ends).try_for_each(|(number, (host, link))| {
            let [v4, v6] = router.feeder_link(number);
            lab.ip(host, &format!("addr add {v4}/24 dev {link}\naddr add {v6}/64 dev {link}\n"))
        })
    }

    /// Opens the session with a router.
    pub(super) fn connect(lab: &Lab, router: &Router) -> Result<Self, LabError> {
        let [address, address_v6] = router.feeder_link(2);
        let is_vpn = router.site().is_none();
        let voice = Voice {
            asn: router.feeder_asn() as u16,
            address: address.parse().expect("an address"),
            address_v6: address_v6.parse().expect("an address"),
            is_vpn,
        };
        let greet = || {
            let mut stream = TcpStream::connect((router.feeder_link(1)[0].as_str(), 179))?;
            stream.set_nodelay(true)?;
            stream.write_all(&voice.open())?;
            read(&mut stream)?;
            stream.write_all(&messages::message(KEEPALIVE, &[]))?;
            let (kind, _) = read(&mut stream)?;
            Ok((kind == KEEPALIVE).then_some(stream))
        };
        let mut stream = None;
        until(&router.name(), || {
            // A router refuses sessions while it starts.
            stream = lab.at(FEEDERS, greet).ok().flatten();
            Ok(stream.is_some())
        })?;
        let (stream, heard) = (stream.expect("it is ready"), Arc::<Mutex<Heard>>::default());
        let input = stream.try_clone().map_err(LabError::socket)?;
        let kept = heard.clone();
        std::thread::spawn(move || {
            let Err(end) = listen(BufReader::new(input), &kept);
            locked(&kept).end = Some(end.to_string());
        });
        let distinguisher = if is_vpn { 900 + u32::from(router.number) } else { 0 };
        Ok(Self { voice, stream, distinguisher, announced: Mutex::default(), heard })
    }

    /// Sends one update. See [`Voice::update`].
    pub(super) fn send(&self, changes: &[Change], community: u16) -> Result<(), LabError> {
        let mut announced = self.announced();
        for (key, label) in changes {
            match label {
                Some(label) => announced.insert(*key, *label),
                None => announced.remove(key),
            };
        }
        (&self.stream)
            .write_all(&self.voice.update(changes, 1, community))
            .map_err(LabError::socket)
    }

    pub(super) fn announced(&self) -> MutexGuard<'_, Table> {
        locked(&self.announced)
    }

    pub(super) fn heard(&self) -> MutexGuard<'_, Heard> {
        locked(&self.heard)
    }
}

impl Drop for Feeder {
    fn drop(&mut self) {
        // This ends the reading thread. The router may have closed the connection before.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Returns the type and the body of the next message.
fn read(input: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let [.., high, low, kind] = header;
    let mut body =
        vec![0; usize::from(u16::from_be_bytes([high, low])).saturating_sub(HEADER_BYTES)];
    input.read_exact(&mut body).map(|()| (kind, body))
}

fn listen(mut input: impl Read, heard: &Mutex<Heard>) -> io::Result<!> {
    loop {
        let changes = match read(&mut input)? {
            (KEEPALIVE, _) => continue,
            (UPDATE, body) => messages::changes(&body).ok_or((UPDATE, body)),
            other => Err(other),
        };
        let changes = changes.map_err(|it| io::Error::other(format!("it has sent {it:?}")))?;
        let mut heard = locked(heard);
        for (key, label) in changes.into_iter().filter(|(key, _)| is_fed(key.prefix)) {
            match label {
                Some(label) => drop(heard.routes.insert(key, label)),
                None => heard.withdrawals += u64::from(heard.routes.remove(&key).is_some()),
            }
        }
    }
}
