//! An operator asks the questions that must have their answers before a talk's first packet.

use super::Cluster;
use crate::functions::Question;
use core::sync::atomic::{AtomicUsize, Ordering};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of answered questions, by the number of the packet that waits for them.
#[derive(Default)]
pub(super) struct Answers(BTreeMap<usize, Arc<AtomicUsize>>);

impl Cluster {
    /// Asks any node the next of a packet's questions. Returns true once all have an answer.
    pub(super) fn ask_in_order(&mut self, packet: usize, questions: Vec<Question>) -> bool {
        if questions.is_empty() {
            return true;
        }
        let answered = self.answers.0.entry(packet).or_default().clone();
        // If an answer is a wrong one, the script finds that by its packets.
        let Some(question) = questions.into_iter().nth(answered.load(Ordering::Relaxed)) else {
            return true;
        };
        // A running question has the third reference.
        if Arc::strong_count(&answered) > 2 {
            return false;
        }
        let processes = self.simulation.processes().map(|(_, process)| process);
        let started: Vec<_> = processes.filter(|process| process.has_started()).collect();
        if let Some(process) = started.get(self.dice.below(started.len().max(1) as u64) as usize) {
            process.run_task(|half| {
                Box::pin(async move {
                    let is_answer = (question.is_answer)(&half.answer(question.bytes).await);
                    answered.fetch_add(is_answer.into(), Ordering::Relaxed);
                })
            });
        }
        false
    }
}
