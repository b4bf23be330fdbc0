//! The metrics of the feedback: its decisions, and the measurements of its last round.

use super::FeedbackLoop;
use crate::functions::balancer::verdicts::BackendId;
use crate::functions::feedback::{Feedback, book};
use crate::service::scrape::{Scrape, families};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use core::sync::atomic::Ordering;
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_store::host::clock::wall_ms;

families! {
    /// Decisions of the feedback, by action: weight, limit or block. The effect is in-force, or
    /// shown for those of the policy in the mode `show`.
    Decisions: Gauge "nearstate_decisions" ["tenant", "action", "effect"],
    /// Share of its weight that decisions leave to a backend at this node, from 0 to 1.
    BackendWeightKept: Gauge "nearstate_backend_weight_kept_ratio" ["tenant", "service", "backend"],
    /// Share of a backend's new flows without an answer, in the last round of the feedback. Only
    /// the owner of the system shard has this and the next three metrics.
    BackendUnanswered: Gauge "nearstate_backend_unanswered_ratio" ["tenant", "service", "backend"],
    /// Resets of a backend for each new flow in that round, at most 1.
    BackendResets: Gauge "nearstate_backend_reset_ratio" ["tenant", "service", "backend"],
    /// Typical time of a backend's handshakes in that round.
    BackendHandshakeTime: Gauge "nearstate_backend_handshake_seconds"
        ["tenant", "service", "backend"],
    /// Typical time from a client's first data to the backend's answer in that round.
    BackendAnswerTime: Gauge "nearstate_backend_answer_seconds" ["tenant", "service", "backend"],
    /// Events of the feedback at this node: decisions-made, decisions-without-room, reports,
    /// reports-without-room and untracked-client-events.
    FeedbackEvents: Counter "nearstate_feedback_events_total" ["event"],
}

pub(super) fn add_to(scrape: &mut Scrape, own: &FeedbackLoop, state: &NodeState) {
    let records = state.cluster.view.records();
    let now_s = wall_ms() / 1000;
    let mut is_used = false;
    for ServedTenant { name, chain, .. } in state.served().all() {
        let Some(feedback) = Feedback::of(chain.chain()) else { continue };
        is_used = true;
        let mut decisions = book::read(&records, name);
        decisions.retain(|it| it.lasts_at(now_s));
        for action in ["weight", "limit", "block"] {
            for (effect, is_followed) in [("in-force", true), ("shown", false)] {
                let all = decisions.iter().filter(|it| it.action.name() == action);
                let count = all
                    .filter(|it| it.is_followed_in(feedback.settings.mode) == is_followed)
                    .count();
                scrape.add(Family::Decisions, &[&name, &action, &effect], count as u64);
            }
        }
        for id in feedback.services.iter().flatten() {
            let percent = id.standing(chain.chain()).map_or(100, |standing| standing.percent());
            add_of(scrape, Family::BackendWeightKept, name, id, f64::from(percent) / 100.0);
        }
    }
    if is_used {
        add_events(scrape, own);
        add_signals(scrape, own);
    }
}

fn add_of(scrape: &mut Scrape, family: Family, tenant: &str, id: &BackendId, value: f64) {
    let service = format!("{} {}", Named(id.protocol), id.service);
    scrape.add_real(family, &[&tenant, &service, &id.backend], value);
}

fn add_events(scrape: &mut Scrape, feedback: &FeedbackLoop) {
    for (event, count) in [
        ("decisions-made", &feedback.decisions_made),
        ("decisions-without-room", &feedback.decisions_without_room),
        ("reports", &feedback.reports),
        ("reports-without-room", &feedback.reports_without_room),
        ("untracked-client-events", &feedback.untracked_client_events),
    ] {
        scrape.add(Family::FeedbackEvents, &[&event], count.load(Ordering::Relaxed));
    }
}

fn add_signals(scrape: &mut Scrape, own: &FeedbackLoop) {
    for (tenant, signals) in own.last_signals.borrow().iter() {
        for (id, backend) in &signals.backends {
            if backend.opened > 0 {
                let share = |count: u64| count.min(backend.opened) as f64 / backend.opened as f64;
                let unanswered = share(backend.opened.saturating_sub(backend.accepted));
                add_of(scrape, Family::BackendUnanswered, tenant, id, unanswered);
                add_of(scrape, Family::BackendResets, tenant, id, share(backend.resets));
            }
            for (family, times) in [
                (Family::BackendHandshakeTime, backend.handshakes),
                (Family::BackendAnswerTime, backend.answers),
            ] {
                if let Some(time_us) = times.typical_us() {
                    add_of(scrape, family, tenant, id, time_us as f64 / 1e6);
                }
            }
        }
    }
}
