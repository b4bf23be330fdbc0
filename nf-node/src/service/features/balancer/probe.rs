//! Sends one probe to a backend, and judges the answer.

use super::{http, tls};
use crate::config::chain::{CheckConfig, CheckKind, ProbeBytes};
use crate::service::features::sockets::{Network, Stream};
use crate::service::messages::backends::{Finding, ProbeFailure};
use core::net::SocketAddr;
use core::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Most bytes of an answer that are read.
const ANSWER_BYTES_MAX: usize = 32 << 10;

pub(super) async fn probe(network: &Network, to: SocketAddr, check: &CheckConfig) -> Finding {
    let timeout = Duration::from_millis(check.timeout_ms.into());
    let mut answer = Answer::default();
    let exchanged = tokio::time::timeout(timeout, exchange(network, to, check, &mut answer)).await;
    exchanged.unwrap_or(answer.ended(ProbeFailure::Timeout))
}

async fn exchange(
    network: &Network,
    to: SocketAddr,
    check: &CheckConfig,
    answer: &mut Answer,
) -> Finding {
    let host = check.host.as_deref();
    let connect = |to| network.connect(to, check.proxy_protocol);
    let secured = async || match tls::connect(connect(to).await?, to, host).await {
        Err(ProbeFailure::OldSuites) if !tls::has_old_suites(connect(to).await?, host).await => {
            Err(ProbeFailure::Handshake)
        }
        secured => secured,
    };
    match check.kind {
        CheckKind::Tcp => talk(&mut connect(to).await?, check, answer).await,
        CheckKind::Tls => {
            let mut stream = secured().await?;
            let finding = talk(&mut stream, check, answer).await;
            // A server logs an error if its client just goes away.
            let _ = stream.shutdown().await;
            finding
        }
        CheckKind::Http => http::ask(connect(to).await?, to, check, answer).await,
        CheckKind::Https => http::ask(Box::new(secured().await?), to, check, answer).await,
        CheckKind::Udp => datagram(network, to, check).await,
        kind => unreachable!("the check {kind:?} has no probe"),
    }
}

pub(super) fn bytes_of(setting: &Option<ProbeBytes>) -> &[u8] {
    setting.as_ref().map_or(&[], |bytes| &bytes.0)
}

/// What a backend has answered so far.
#[derive(Default)]
pub(super) struct Answer(Vec<u8>);

impl Answer {
    /// Adds bytes. Returns the finding if no further bytes can change it.
    pub(super) fn add(&mut self, more: &[u8], expect: &[u8]) -> Option<Finding> {
        let searched = self.0.len().saturating_sub(expect.len());
        self.0.extend(more.iter().take(ANSWER_BYTES_MAX - self.0.len()));
        if expect.is_empty() || self.0[searched..].windows(expect.len()).any(|it| it == expect) {
            return Some(Ok(()));
        }
        (self.0.len() == ANSWER_BYTES_MAX).then_some(Err(ProbeFailure::WrongAnswer))
    }

    /// Returns the finding on an answer that has ended for this reason, without the expected bytes.
    const fn ended(&self, reason: ProbeFailure) -> Finding {
        Err(if self.0.is_empty() { reason } else { ProbeFailure::WrongAnswer })
    }
}

/// Sends the check's bytes, and reads until the expected ones have come.
async fn talk(stream: &mut impl Stream, check: &CheckConfig, answer: &mut Answer) -> Finding {
    if let Some(send) = &check.send {
        let sent = async { stream.write_all(&send.0).await.and(stream.flush().await) };
        sent.await.map_err(|_| ProbeFailure::Closed)?;
    }
    let mut bytes = [0; 1024];
    let mut length = 0;
    loop {
        if let Some(finding) = answer.add(&bytes[..length], bytes_of(&check.expect)) {
            return finding;
        }
        length = match stream.read(&mut bytes).await {
            Ok(0) | Err(_) => return answer.ended(ProbeFailure::Closed),
            Ok(length) => length,
        };
    }
}

async fn datagram(network: &Network, to: SocketAddr, check: &CheckConfig) -> Finding {
    let answer = network.ask(to, bytes_of(&check.send)).await?;
    Answer::default()
        .add(&answer, bytes_of(&check.expect))
        .unwrap_or(Err(ProbeFailure::WrongAnswer))
}
