//! Scenario of the helpers: clients use active FTP or TFTP through a firewall and a filtering NAT.
//!
//! A stranger tries each expected port first. Then two ports of the server compete for it.

use super::{Fate, Hosts, Script, Step, Verdict};
use nearstate_nf_node::packet::headers::tcp::TcpSegment;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_placement::Side;
use nearstate_store::{Bucket, Endpoint, Entry, Key};

const SERVER: [u8; 4] = [192, 0, 2, 1];
const STRANGER: [u8; 4] = [192, 0, 2, 2];
const FTP: Endpoint = Endpoint::v4(SERVER, 21);
const TFTP: Endpoint = Endpoint::v4(SERVER, 69);
const CLIENTS: usize = 40;
/// The kinds of keys for expected connections, and for their counts.
const EXPECTED: u8 = 80;
const EXPECTED_COUNT: u8 = 81;

// The steps of a talk. TFTP begins with its message, which gets no acknowledgement.
const CALL: usize = 0;
const ACCEPT: usize = 1;
const MESSAGE: usize = 2;
const ACKNOWLEDGE: usize = 3;
const INTRUDE: usize = 4;
const CONNECT: usize = 5;

#[derive(Default)]
pub(super) struct Transfers {
    talks: Vec<Talk>,
}

#[derive(Default)]
struct Talk {
    is_ftp: bool,
    client: Endpoint,
    /// The endpoint that waits for data.
    listener: Endpoint,
    /// The same as the server sees it.
    external: Endpoint,
    /// The first verdict on the message.
    message: Option<Verdict>,
    decided: u64,
    admitted: u64,
}

impl Talk {
    fn command(&self) -> String {
        format!("EPRT |1|{}|{}|\r\n", self.listener.address, self.listener.port)
    }

    fn first_of_data(&self, host: [u8; 4], port: u16) -> PacketBuilder {
        let source = Endpoint::v4(host, port);
        if self.is_ftp {
            PacketBuilder::tcp(source, self.external).flags(SYN)
        } else {
            PacketBuilder::udp(source, self.external).payload(b"\0\x03\0\x01")
        }
    }

    /// Sends the next packets. Returns `None` if the verdict is wrong.
    fn go_on(&mut self, hosts: &mut Hosts, verdict: &Verdict) -> Option<()> {
        let mut send = |number, packet: PacketBuilder| {
            let side = if number == MESSAGE { Side::Inside } else { Side::Outside };
            hosts.send(Step { number, ..verdict.step }, side, packet.build());
        };
        let frame = match (verdict.step.number, &verdict.fate) {
            (_, Fate::Left(_, frame)) => frame,
            (INTRUDE, _) => {
                (5000..5002).for_each(|port| send(CONNECT, self.first_of_data(SERVER, port)));
                return Some(());
            }
            (CONNECT, _) => return self.count(false),
            _ => return None,
        };
        let parsed = parse(frame).ok()?;
        let flow = parsed.tuple;
        let segment =
            TcpSegment::new_unchecked(&frame[parsed.transport_at.into()..parsed.end.into()]);
        let answer = PacketBuilder::tcp(flow.destination, flow.source).flags(ACK).seq(1).ack(1);
        match verdict.step.number {
            CALL => send(ACCEPT, answer.flags(SYN | ACK).seq(0)),
            ACCEPT => send(MESSAGE, answer.payload(self.command().as_bytes())),
            MESSAGE if self.is_ftp => {
                let mut fields = str::from_utf8(segment.payload()).ok()?.split('|').skip(2);
                self.external =
                    Endpoint::new(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
                send(ACKNOWLEDGE, answer.ack(1 + segment.payload().len() as u32));
            }
            MESSAGE => {
                self.external = flow.source;
                send(INTRUDE, self.first_of_data(STRANGER, 5000));
            }
            ACKNOWLEDGE if segment.acknowledgement() == 1 + self.command().len() as u32 => {
                send(INTRUDE, self.first_of_data(STRANGER, 5000));
            }
            CONNECT if flow.destination == self.listener => return self.count(true),
            _ => return None,
        }
        Some(())
    }

    /// Checks that one of the two connections is admitted.
    ///
    /// Each copy of a TFTP request admits one in the place of the last. So the first verdicts on
    /// both can then be refusals, while other copies of their packets pass.
    fn count(&mut self, is_admitted: bool) -> Option<()> {
        self.decided += 1;
        self.admitted += u64::from(is_admitted);
        let most = if self.is_ftp { 1 } else { self.message.as_ref()?.copies };
        (self.decided.saturating_sub(most)..=most).contains(&self.admitted).then_some(())
    }
}

impl Script for Transfers {
    fn documents(&self) -> Vec<String> {
        let document = |limit| {
            let table = format!("{{ timeout_s = 240, expected_per_host = {limit} }}");
            format!(
                "[chain]\nfunctions = ['firewall', 'nat', 'ftp', 'tftp']\nftp = {table}\n\
                 tftp = {table}\n[chain.nat]\naddresses = ['198.19.0.0/28']\n\
                 filtering = 'address-and-port-dependent'"
            )
        };
        [256, 512].map(document).into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        let client = Endpoint::v4([10, 0, 0, 1 + (talk % CLIENTS) as u8], 2000 + 2 * talk as u16);
        let is_ftp = hosts.dice.below(2) == 0;
        let (number, packet) = if is_ftp {
            (CALL, PacketBuilder::tcp(client, FTP).flags(SYN).seq(0))
        } else {
            (MESSAGE, PacketBuilder::udp(client, TFTP).payload(b"\0\x01boot\0octet\0"))
        };
        hosts.send(Step { talk, number }, Side::Inside, packet.build());
        let listener = Endpoint { port: client.port + u16::from(is_ftp), ..client };
        self.talks.push(Talk { is_ftp, client, listener, ..Talk::default() });
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let talk = &mut self.talks[verdict.step.talk];
        if verdict.step.number == MESSAGE {
            talk.message = Some(verdict.clone());
        }
        if talk.go_on(hosts, verdict).is_none() {
            hosts.report(format!("{verdict}, which is wrong for the transfer of {}", talk.client));
        }
    }

    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let first = self.talks[verdict.step.talk].message.as_ref();
        if first.is_some_and(|first| first.step == verdict.step && first.fate != verdict.fate) {
            hosts.report(format!("{verdict}, and differs from its first copy"));
        }
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        let values =
            |kind| entries.iter().filter(move |it| it.0.kind() == kind).map(|it| it.1.value);
        let open = values(EXPECTED).filter(|value| value.0[0] == 0).count() as u64;
        let counted: u64 = values(EXPECTED_COUNT).map(|value| Bucket::decode(&value).level).sum();
        if open != counted {
            hosts.report(format!("{open} connections are expected, but the hosts count {counted}"));
        }
    }
}
