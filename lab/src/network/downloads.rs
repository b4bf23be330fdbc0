//! Runs many parallel downloads, each with its own `curl`, and measures their bytes over time and
//! their gaps.

use super::address_plan::{Host, SERVER, client};
use super::config::DownloadsConfig;
use super::error::LabError;
use super::namespaces::Lab;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

/// A download without data for this time counts as failed.
const DATA_TIMEOUT: Duration = Duration::from_secs(15);
/// Length of one interval of the received bytes.
pub(crate) const BIN_MS: u64 = 100;
const READ_BYTES: usize = 64 << 10;

/// Injects a failure.
pub(crate) type InjectFailure<'a> = dyn FnMut() -> Result<(), LabError> + 'a;

/// Result of one download.
#[derive(Clone, Debug)]
pub(crate) struct Download {
    /// The error, if the download failed.
    pub(crate) failure: Option<String>,
    /// Time from the request to the first byte. On a busy machine this is mostly the start of
    /// `curl`.
    pub(crate) first_byte: Duration,
    /// The longest later interval without data.
    pub(crate) longest_gap: Duration,
    /// When that interval ended.
    pub(crate) gap_end: Option<Instant>,
}

#[cfg(test)]
impl Download {
    /// A download that took no time.
    pub(crate) fn ended(failure: Option<&str>) -> Self {
        Times::default().of(failure.map(str::to_owned))
    }
}

/// Results of all downloads.
pub(crate) struct Downloads {
    pub(crate) each: Vec<Download>,
    pub(crate) took: Duration,
    /// Bytes received in each interval of [`BIN_MS`].
    pub(crate) received: Vec<u64>,
    /// Time of the injected failure, if there was one.
    pub(crate) accident: Option<Duration>,
}

impl Downloads {
    /// Errors of the failed downloads.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &str> {
        self.each.iter().filter_map(|download| download.failure.as_deref())
    }

    /// The longest gap of a download, as a percentile (`share` is 0.5 for the median).
    pub(crate) fn gap(&self, share: f64) -> Duration {
        self.share(share, |one| one.longest_gap)
    }

    /// The time to the first byte, as a percentile.
    pub(crate) fn first_byte(&self, share: f64) -> Duration {
        self.share(share, |one| one.first_byte)
    }

    fn share(&self, share: f64, of: impl Fn(&Download) -> Duration) -> Duration {
        let mut times: Vec<Duration> = self.each.iter().map(of).collect();
        times.sort_unstable();
        let place = (share * times.len() as f64).ceil() as usize;
        times.get(place.saturating_sub(1)).copied().unwrap_or_default()
    }
}

/// Downloads a file several times. Injects the failure after half of all bytes have arrived.
pub(crate) async fn run(
    lab: &Lab,
    wanted: DownloadsConfig,
    checksum: u32,
    file: &str,
    mut accident: Option<&mut InjectFailure<'_>>,
) -> Result<Downloads, LabError> {
    let DownloadsConfig { count, at_once, size_kb, .. } = wanted;
    let bytes = u64::from(size_kb) * 1000;
    let room = Arc::new(Semaphore::new(at_once as usize));
    let (tell, mut told) = mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    let began = Instant::now();
    for number in 0..count {
        let from = client((number % u32::from(lab.config.clients)) as u16);
        let mut command = lab.command(Host::Clients, "curl");
        command.args(["--silent", "--show-error", "--fail", "--interface", &from]);
        command.arg(format!("http://{SERVER}/{file}"));
        let room = room.clone();
        let tell = tell.clone();
        tasks.spawn(async move {
            let _turn = room.acquire_owned().await;
            download(command.into(), bytes, checksum, tell).await
        });
    }
    drop(tell);
    let mut all =
        Downloads { each: Vec::new(), took: Duration::ZERO, received: Vec::new(), accident: None };
    let mut sum = 0;
    while let Some(came) = told.recv().await {
        let bin = (began.elapsed().as_millis() as u64 / BIN_MS) as usize;
        if all.received.len() <= bin {
            all.received.resize(bin + 1, 0);
        }
        all.received[bin] += came;
        sum += came;
        if sum >= bytes * u64::from(count) / 2
            && let Some(inject) = accident.take()
        {
            all.accident = Some(began.elapsed());
            inject()?;
        }
    }
    all.took = began.elapsed();
    while let Some(ended) = tasks.join_next().await {
        all.each.push(ended.map_err(|error| LabError::Failed(error.to_string()))?);
    }
    Ok(all)
}

/// Measurements of a running download.
#[derive(Clone, Copy, Default)]
struct Times {
    first_byte: Option<Duration>,
    longest_gap: Duration,
    gap_end: Option<Instant>,
}

impl Times {
    fn of(self, failure: Option<String>) -> Download {
        let Self { first_byte, longest_gap, gap_end } = self;
        Download { failure, first_byte: first_byte.unwrap_or_default(), longest_gap, gap_end }
    }
}

/// Runs one `curl`, and checks its output. `tell` gets the length of each part.
pub(crate) async fn download(
    mut command: tokio::process::Command,
    bytes: u64,
    checksum: u32,
    tell: mpsc::UnboundedSender<u64>,
) -> Download {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let asked = Instant::now();
    let mut times = Times::default();
    let failed = |why: String, times: Times| times.of(Some(why));
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return failed(error.to_string(), times),
    };
    let mut output = child.stdout.take().expect("it is a pipe");
    let mut buffer = vec![0; READ_BYTES];
    let mut hasher = crc32fast::Hasher::new();
    let mut count = 0;
    let mut last = asked;
    loop {
        let read = tokio::time::timeout(DATA_TIMEOUT, output.read(&mut buffer)).await;
        let waited = core::mem::replace(&mut last, Instant::now()).elapsed();
        match times.first_byte {
            None => times.first_byte = Some(waited),
            Some(_) if waited > times.longest_gap => {
                (times.longest_gap, times.gap_end) = (waited, Some(last));
            }
            Some(_) => {}
        }
        match read {
            Err(_) => return failed("no data arrived any more".to_owned(), times),
            Ok(Err(error)) => return failed(error.to_string(), times),
            Ok(Ok(0)) => break,
            Ok(Ok(read)) => {
                hasher.update(&buffer[..read]);
                count += read as u64;
                // The receiver is gone if the experiment has failed.
                let _ = tell.send(read as u64);
            }
        }
    }
    match child.wait_with_output().await {
        Err(error) => failed(error.to_string(), times),
        Ok(output) if !output.status.success() => {
            failed(String::from_utf8_lossy(&output.stderr).trim().to_owned(), times)
        }
        Ok(_) if count != bytes || hasher.finalize() != checksum => {
            failed(format!("received {count} bytes that differ from the file on the server"), times)
        }
        Ok(_) => times.of(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_reported_as_percentiles() {
        let one =
            |ms| Times { longest_gap: Duration::from_millis(ms), ..Times::default() }.of(None);
        let each = (1..=200).rev().map(one).collect();
        let all = Downloads { each, took: Duration::ZERO, received: vec![], accident: None };
        assert_eq!([0.5, 0.99, 1.0].map(|share| all.gap(share).as_millis()), [100, 198, 200]);
    }
}
