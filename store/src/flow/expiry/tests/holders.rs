//! Tests of expiry with packets that only a follower sees.

use super::*;
use crate::flow::holder_notes::HolderPass;
use crate::shard::local_reads::LocalReads;

const HOLDER: usize = 1;
const PASS_MS: u64 = 200;

impl Shard {
    fn packet_at_holder(&self, key: &Key) {
        self.replicas[HOLDER].reader().note_seen(key, self.now(HOLDER), Tally::new(1, 100));
    }

    /// Gives the owner the notes of one pass of the holder, and returns them.
    fn pass_of_holder(&self, mut pass: HolderPass) -> Vec<SeenNote> {
        let (holder, owner) = (&self.replicas[HOLDER], self.replicas[self.owner].reader());
        let (mut all, mut is_complete) = (Vec::new(), false);
        while !is_complete {
            let mut notes = Vec::new();
            is_complete = holder.collect_holder_notes(self.now(HOLDER), &mut pass, &mut notes);
            assert!(notes.len() <= SEEN_NOTES_MAX);
            all.append(&mut notes);
        }
        let now = self.now(self.owner);
        all.iter().for_each(|note| owner.note_seen(&note.key, note.seen_at(now), note.tally));
        all
    }

    /// Lets time pass until an entry expires. Returns the milliseconds and the holder's notes.
    fn run_until_expiry(&mut self, has_packet: impl Fn(u64) -> bool) -> (u64, usize) {
        // No pass has the turn of these counts.
        let pass = HolderPass { tally_stride: u32::MAX, number: 1, ..HolderPass::default() };
        let (mut passed_ms, mut notes) = (0, 0);
        while self.upkeep().is_empty() {
            (passed_ms, self.time_ms) = (passed_ms + PASS_MS, self.time_ms + PASS_MS);
            if has_packet(passed_ms) {
                self.packet_at_holder(&key(ALONE, 0));
            }
            notes += self.pass_of_holder(pass).len();
        }
        (passed_ms, notes)
    }
}

#[test]
fn a_holder_reports_new_marks_after_an_eighth_of_the_lifetime() {
    // The last packet comes at any time within an eighth.
    for last_ms in [200, 400, 9_800, 10_400, 100_000, 104_000] {
        let mut shard = Shard::new(2, 100);
        shard.write(&[put(key(ALONE, 0), 80)]);
        let (expired_ms, notes) = shard.run_until_expiry(|ms| ms <= last_ms);
        assert!((80_000..81_000).contains(&(expired_ms - last_ms)), "{last_ms}: {expired_ms}");
        assert!(notes as u64 <= 2 + last_ms / 10_000, "{last_ms}: {notes}");
    }
}

#[test]
fn entries_outlive_the_marks_that_a_lost_holder_has_not_reported() {
    let mut shard = Shard::new(2, 100);
    shard.write(&[put(key(ALONE, 0), 80)]);
    shard.time_ms += 9_000;
    shard.replicas[0].table.following().set_unreported_until(shard.now(0));
    let (expired_ms, _) = shard.run_until_expiry(|_| false);
    assert!((80_000..81_000).contains(&expired_ms), "{expired_ms}");
    shard.write(&[put(key(ALONE, 0), 80)]);
    let (expired_ms, _) = shard.run_until_expiry(|_| false);
    assert!(expired_ms < 81_000, "later entries get no more time: {expired_ms}");
}

#[test]
fn the_counts_of_any_number_of_flows_reach_the_owner_once() {
    let flows = 5 * SEEN_NOTES_MAX as u16;
    let mut shard = Shard::new(2, flows.into());
    for number in 0..flows {
        shard.write(&[put(key(ALONE, number), 80)]);
        shard.packet_at_holder(&key(ALONE, number));
    }
    assert_eq!(shard.pass_of_holder(HolderPass::default()).len(), usize::from(flows));
    (0..flows).for_each(|number| shard.packet_at_holder(&key(ALONE, number)));
    let part = |number| HolderPass { tally_stride: 4, number, ..HolderPass::default() };
    let parts = [0, 1, 2, 3, 4].map(|number| shard.pass_of_holder(part(number)).len());
    assert!(parts[..4].iter().all(|notes| *notes < usize::from(flows) / 3) && parts[4] == 0);
    let owner = shard.replicas[0].reader();
    assert!((0..flows).all(|number| owner.unreported_packets(&key(ALONE, number)) == 2));
}
