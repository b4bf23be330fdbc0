//! One TCP connection to an echo server, which carries lines without a pause until it is dropped.

use nearstate_test_rig::TIMEOUT;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

/// The server, as a command of BusyBox. It accepts one connection, so a second one cannot hide the
/// loss of the first.
pub(super) const SERVER: &str = "nc -l -p 7 -e cat";
/// Time between two lines.
const PACE: Duration = Duration::from_millis(50);

/// The round trip of one line.
struct Trip {
    began: Instant,
    took: Duration,
}

/// The client's side of the connection.
pub(super) struct Echo(Receiver<Trip>);

impl Echo {
    /// Runs a client that connects its standard input and output with the server.
    pub(super) fn open(mut client: Command) -> Self {
        let (trips, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let mut input = client.stdin.take().unwrap();
            let mut answers = BufReader::new(client.stdout.take().unwrap()).lines();
            for number in 0_u64.. {
                let began = Instant::now();
                let answer = writeln!(input, "{number}").ok().and_then(|()| answers.next()?.ok());
                let trip = Trip { began, took: began.elapsed() };
                if answer != Some(number.to_string()) || trips.send(trip).is_err() {
                    break;
                }
                std::thread::sleep(PACE);
            }
            drop(input);
            let _ = client.wait();
        });
        let echo = Self(receiver);
        echo.survives("its start");
        echo
    }

    /// Waits for the echo of a line that is sent from now on, and reports the longest round trip.
    pub(super) fn survives(&self, event: &str) {
        let now = Instant::now();
        let mut longest = Duration::ZERO;
        loop {
            let trip = self.0.recv_timeout(TIMEOUT);
            let trip = trip.unwrap_or_else(|_| panic!("the connection did not survive {event}"));
            longest = longest.max(trip.took);
            if trip.began >= now {
                break;
            }
        }
        println!("the connection survived {event}; longest round trip {longest:.2?}");
    }
}
