//! The two clocks of the host. Only the drivers read them; pure code takes the time as an argument.

use super::world;
use crate::consensus::BEAT_MS;
use crate::types::Time;
use core::time::Duration;

/// Time since boot, by a clock that goes on while the host is suspended (`CLOCK_BOOTTIME`), so that
/// leases expire during a suspension. Processes of one host can compare it; hosts cannot.
#[must_use]
#[inline]
pub fn boot_now() -> Time {
    world::boot_now()
}

/// Shortens the delay of periodic work so that it ends with a heartbeat. An idle node then wakes
/// once for both.
#[must_use]
pub fn on_beat(delay: Duration) -> Duration {
    if delay < Duration::from_millis(2 * BEAT_MS) {
        return delay;
    }
    let end_ns = u128::from(boot_now().0) + delay.as_nanos();
    delay - Duration::from_nanos((end_ns % u128::from(BEAT_MS * 1_000_000)) as u64)
}

/// Shortens the period of periodic work to a multiple of the heartbeats' interval.
pub(crate) fn whole_beats(period: Duration) -> Duration {
    match period.as_millis() as u64 / BEAT_MS {
        0 | 1 => period,
        beats => Duration::from_millis(beats * BEAT_MS),
    }
}

/// Milliseconds since 1970 by the wall clock. It may jump, so correctness must not depend on it.
#[must_use]
pub fn wall_ms() -> u64 {
    world::wall_ms()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_test_needs::{Need, skip};

    /// Environment variable that makes this test print the time instead.
    const CHILD_VARIABLE: &str = "NEARSTATE_TEST_SAYS_TIME";
    /// Seconds that the second process's host has slept.
    const SLEPT_S: u64 = 100_000;

    /// Leases must expire while the host sleeps, so the clock must count that time. A time
    /// namespace in which only `CLOCK_BOOTTIME` has advanced stands for a host that slept.
    #[test]
    fn the_boot_clock_counts_the_time_of_a_suspension() {
        if std::env::var_os(CHILD_VARIABLE).is_some() {
            return println!("\nnow={}", boot_now().0);
        }
        let slept = SLEPT_S.to_string();
        let child = std::process::Command::new("unshare")
            .args(["--time", "--boottime", &slept, "--fork"])
            .arg(std::env::current_exe().unwrap())
            .args([
                "host::clock::tests::the_boot_clock_counts_the_time_of_a_suspension",
                "--exact",
                "--nocapture",
            ])
            .env(CHILD_VARIABLE, "1")
            .output();
        let said = child.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let now = said
            .unwrap_or_default()
            .lines()
            .find_map(|line| line.strip_prefix("now=")?.parse().ok());
        let Some(now) = now.map(Time) else {
            return skip(Need::Root, "only root can make a time namespace, by `unshare`");
        };
        let ahead_s = now.since_ns(boot_now()) / 1_000_000_000;
        assert!((SLEPT_S - 60..=SLEPT_S).contains(&ahead_s), "{ahead_s} s ahead");
    }

    #[test]
    fn the_clocks_have_the_right_units_and_boot_time_never_falls() {
        let first = boot_now();
        assert!(first > Time(0) && boot_now() >= first);
        // 2025-01-01: a unit mix-up would be off by a factor of a thousand.
        assert!((1_735_689_600_000..100 * 1_735_689_600_000).contains(&wall_ms()));
    }
}
