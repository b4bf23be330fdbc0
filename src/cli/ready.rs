//! `nearstate ready`: asks a node's probes, for images that have no HTTP client.

use super::configuration::Configuration;
use super::{CommandResult, target};
use clap::Args;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use thiserror::Error;

/// Timeout of each step of a request.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two requests of `--wait`.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// The longest answer that the command reads.
const ANSWER_BYTES_MAX: u64 = 16 << 10;

/// The options of `nearstate ready`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node is ready if it takes packets, and its replicas have caught up and vote. The exit code is 0 if
it is ready. Otherwise it is 1, and the command prints the reasons.

With --to-stop, the exit code is 0 if each shard would keep a majority of its voters without this
node, one other node has all of its links, BGP peers would keep the routes of another one, none of
its NAT records wait for the disk, and those of the other nodes have not just begun. Ask that before
each step of a rolling restart.

The command asks /readyz, /livez or /stopz at the node's `metrics` address, and needs no key.")]
pub(super) struct ReadyArgs {
    /// The node's `metrics` address [default: that in $NEARSTATE_CONFIG or
    /// /etc/nearstate/node.toml]
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Ask only whether the node's threads run; a node that waits for others is live
    #[arg(long)]
    live: bool,
    /// Ask whether the node may stop now
    #[arg(long, conflicts_with = "live")]
    to_stop: bool,
    /// Ask again until the node is ready, for at most this long, as in 90s or 5m
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
}

/// Why the command has no answer of a node.
#[derive(Debug, Error)]
enum ReadyError {
    #[error("there is no {}: give --metrics, or set NEARSTATE_CONFIG", .0.display())]
    NoConfiguration(PathBuf),
    #[error(
        "{} has no `metrics` with a port, so the node answers no probes: add metrics = \
         \"127.0.0.1:9464\" and run `nearstate reload`",
        .0.display()
    )]
    MissingKey(PathBuf),
    #[error("no node answers at {address}: {source}")]
    NoAnswer { address: SocketAddr, source: io::Error },
    #[error("{0} has no probes: give the `metrics` address of a node that is newer than 0.2.0")]
    OtherServer(SocketAddr),
    #[error("the node at {0} is older than 0.4.0: wait for `nearstate status --strict` instead")]
    TooOld(SocketAddr),
}

/// The answer of a probe.
struct Answer {
    has_passed: bool,
    text: String,
}

/// Runs the command.
pub(super) fn run(args: &ReadyArgs) -> CommandResult {
    let address = match args.metrics {
        Some(address) => address,
        None => {
            let path = target::local_config();
            if !path.exists() {
                return Err(ReadyError::NoConfiguration(path).into());
            }
            let address = Configuration::read(&path)?.node.metrics;
            address.filter(|address| address.port() != 0).ok_or(ReadyError::MissingKey(path))?
        }
    };
    let path = match (args.live, args.to_stop) {
        (true, _) => "/livez",
        (_, true) => "/stopz",
        _ => "/readyz",
    };
    let began = Instant::now();
    loop {
        let answer = ask(reachable(address), path);
        let has_passed = answer.as_ref().is_ok_and(|answer| answer.has_passed);
        if has_passed || began.elapsed() >= args.wait.unwrap_or_default() {
            answer?
                .text
                .lines()
                .for_each(|line| println!("{}", line.replace(char::is_control, " ")));
            return Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

/// Replaces the address for all interfaces by that of loopback.
fn reachable(address: SocketAddr) -> SocketAddr {
    match address {
        _ if !address.ip().is_unspecified() => address,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, address.port()).into(),
    }
}

fn ask(address: SocketAddr, path: &str) -> Result<Answer, ReadyError> {
    let response = get(address, path).map_err(|source| ReadyError::NoAnswer { address, source })?;
    let (head, text) = response.split_once("\r\n\r\n").unwrap_or_default();
    let has_passed = match head.split(' ').nth(1) {
        Some("200") if ["live\n", "ready\n", "ready to stop\n"].contains(&text) => true,
        Some("503") => false,
        Some("404") if text.contains("/readyz") => return Err(ReadyError::TooOld(address)),
        _ => return Err(ReadyError::OtherServer(address)),
    };
    Ok(Answer { has_passed, text: text.to_owned() })
}

/// Returns the whole response. In HTTP/1.0 it ends with the connection, and has no chunks.
fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = Vec::new();
    match stream.take(ANSWER_BYTES_MAX).read_to_end(&mut response) {
        Ok(0) => Err(io::ErrorKind::ConnectionAborted.into()),
        Ok(_) => Ok(String::from_utf8_lossy(&response).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::ErrorKind::TimedOut.into())
        }
        Err(error) => Err(error),
    }
}
