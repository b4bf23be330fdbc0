//! Words, widths and exit codes that several commands use for their reports.

use nearstate_control::{ClusterClient, WayShares};
use nearstate_store::ShardId;
use nearstate_text::counted;
use std::process::ExitCode;

/// Largest output width, also used if the width of the screen is unknown.
const WIDTH_MAX: usize = 100;
/// Smallest output width. Narrower screens wrap the lines themselves.
const WIDTH_MIN: usize = 40;

/// The width for the output: the width of the screen, within the limits.
pub(super) fn screen_width() -> usize {
    let screen = rustix::termios::tcgetwinsize(std::io::stdout());
    match screen.map(|size| usize::from(size.ws_col)) {
        Ok(columns @ 1..) => columns.clamp(WIDTH_MIN, WIDTH_MAX),
        _ => WIDTH_MAX,
    }
}

/// The exit code of a command that has printed its report.
pub(super) const fn success_if(is_good: bool) -> ExitCode {
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The exit code of a command that has printed what the nodes answered. If answers are missing
/// because a majority is lost, it says so on standard error.
pub(super) async fn success_if_complete(client: &ClusterClient, is_complete: bool) -> ExitCode {
    if !is_complete && let Some(lost) = client.lost_majority().await {
        eprintln!("error: {lost}");
    }
    success_if(is_complete)
}

/// Returns a line that names the shards without an answer, or nothing if all owners answered.
pub(super) fn silent_shards(silent: &[ShardId]) -> String {
    if silent.is_empty() {
        return String::new();
    }
    let names: Vec<String> = silent.iter().map(ShardId::to_string).collect();
    let shards = names.join(", ");
    format!("without {shards}: no owner answers; try again, or see `nearstate status`\n")
}

/// Returns a line that names the members for which a change of addresses waits, if there are any.
pub(super) fn addresses_wait(members: &[String]) -> String {
    if members.is_empty() {
        return String::new();
    }
    format!(
        "the change of external addresses waits for {}: until then, new flows may get earlier \
         addresses\n",
        members.join(", ")
    )
}

/// The last line of a list that `--limit` may have cut off.
pub(super) fn list_end(count: usize, noun: &str, is_all: bool) -> String {
    let more = if is_all { "" } else { "; there may be more: raise --limit" };
    format!("{}{more}\n", counted(count, noun))
}

/// Lists the ways of a node's packets, unless the node has owned the state of them all.
pub(super) fn way_words(ways: WayShares) -> Option<String> {
    (!ways.is_only_owner()).then(|| format!("ways: {ways}"))
}
