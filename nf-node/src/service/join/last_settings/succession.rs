//! Decides which saved settings a cluster takes, and which settings a node saves. Pure.
//!
//! A cluster takes saved settings until an operator decides otherwise: by a change in this cluster,
//! by an edit of the founder's `[chain]`, or by a restore. The notes of the versions record what
//! the cluster has taken, so a node that starts late comes to the same result as the founder.
//!
//! **Invariant:** Settings that a cluster has only taken over keep their stamp, so they never
//! replace newer ones. Test: `settings_that_were_taken_over_do_not_hide_newer_ones`.

use super::saved::{Fingerprint, SavedSettings};
use crate::config::files::FileContent;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::system::version_note::{Origin, SavedStamp, VersionNote};

/// The level from which a cluster takes saved settings. Older clusters keep their first `[chain]`.
pub(crate) const SUCCESSION_LEVEL: u32 = 2;

/// The `[chain]` in a founder's configuration.
#[derive(Clone, Copy)]
pub(crate) struct FounderChain {
    pub(crate) fingerprint: Fingerprint,
    /// When the configuration file was last written, if that is known.
    pub(crate) modified_ms: Option<u64>,
}

/// Saved settings that a node offers to its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) saved: SavedSettings,
    /// The files of the settings that a founder has found. A member gets them from its cluster.
    pub(crate) files: Vec<FileContent>,
    /// Whether the founder's `[chain]` was edited after the settings were saved.
    is_edited: bool,
}

/// What becomes of an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The cluster takes the settings.
    Take,
    /// The cluster keeps the founder's edited `[chain]`.
    KeepEdited,
    /// An operator has chosen other settings for this cluster.
    Superseded,
    /// The cluster has these settings or their successors.
    Known,
}

impl Offer {
    /// Chooses the newest of a founder's own saved settings and those of other nodes.
    pub(crate) fn of_founder(
        chain: FounderChain,
        own: Option<&SavedSettings>,
        others: Vec<SavedSettings>,
    ) -> Option<Self> {
        let all: Vec<SavedSettings> = others.into_iter().chain(own.cloned()).collect();
        // Nodes may rank one cluster differently, because they have known different earlier ones.
        let stamps = all.iter().map(|saved| saved.stamp);
        let last = stamps.max_by_key(|stamp| (stamp.rank, stamp.version, stamp.lineage))?;
        let of_last = all.into_iter().filter(|saved| saved.stamp.lineage == last.lineage);
        let mut saved = of_last.max_by_key(|saved| saved.stamp.version)?;
        saved.stamp.rank = last.rank;
        let now = Some(chain.fingerprint);
        let has_newest = own.is_some_and(|own| !saved.stamp.is_newer_than(own.stamp));
        let is_edited = match [own.and_then(|own| own.configured), saved.founded] {
            _ if Fingerprint::of_document(&saved.document) == now => false,
            [then @ Some(_), _] if has_newest => then != now,
            // Release 0.2.0 has saved no fingerprints, so any edit of the file counts.
            [None, None] => chain.modified_ms.is_none_or(|modified| modified > saved.stamp.rank),
            earlier => !earlier.contains(&now),
        };
        Some(Self { saved, files: Vec::new(), is_edited })
    }

    /// Offers the saved settings of a member to a cluster with these settings.
    pub(crate) fn of_member(saved: SavedSettings, settings: &Settings) -> Self {
        let first = founded(settings);
        let unedited = [saved.founded, saved.configured, Fingerprint::of_document(&saved.document)];
        Self { is_edited: !unedited.contains(&first), saved, files: Vec::new() }
    }

    /// Decides on the offer to the cluster with these settings and this lineage.
    pub(crate) fn outcome(&self, settings: &Settings, lineage: u64) -> Outcome {
        let SavedSettings { stamp, document, .. } = &self.saved;
        let is_covered = |origin| match origin {
            Origin::Saved(seen) | Origin::EditedSince(seen) => !stamp.is_newer_than(seen),
            _ => false,
        };
        if stamp.lineage == lineage || origins(settings).any(is_covered) {
            return Outcome::Known;
        }
        match standing(settings) {
            Standing::Founded if self.is_edited => Outcome::KeepEdited,
            Standing::Founded | Standing::Taken(_) => Outcome::Take,
            Standing::Chosen(_) if settings.versions.iter().any(|it| it.document == *document) => {
                Outcome::Known
            }
            Standing::Chosen(_) => Outcome::Superseded,
        }
    }
}

/// How a cluster came to its settings in force.
enum Standing {
    /// They are the founder's `[chain]`, and no node has offered others.
    Founded,
    /// They are those of an earlier cluster.
    Taken(SavedStamp),
    /// An operator chose them, as the version with this number.
    Chosen(u64),
}

fn standing(settings: &Settings) -> Standing {
    let Some(newest) = settings.versions.len().checked_sub(1) else { return Standing::Founded };
    let changed = settings.position_of_change(newest);
    for position in (changed..=newest).rev() {
        match VersionNote::parse(&settings.versions[position].note).origin {
            Some(Origin::EditedSince(_)) => return Standing::Chosen(settings.applied_as(position)),
            Some(Origin::Saved(stamp)) if restored_ms(settings).is_none() => {
                return Standing::Taken(stamp);
            }
            _ => {}
        }
    }
    if changed == 0 && settings.level >= SUCCESSION_LEVEL && restored_ms(settings).is_none() {
        return Standing::Founded;
    }
    Standing::Chosen(settings.applied_as(changed))
}

fn origins(settings: &Settings) -> impl Iterator<Item = Origin> {
    settings.versions.iter().filter_map(|version| VersionNote::parse(&version.note).origin)
}

/// Returns when the cluster was restored from a backup, if it was.
pub(crate) fn restored_ms(settings: &Settings) -> Option<u64> {
    origins(settings).find_map(|origin| match origin {
        Origin::Backup(restored_ms) => Some(restored_ms),
        _ => None,
    })
}

fn founded(settings: &Settings) -> Option<Fingerprint> {
    Fingerprint::of_document(&settings.first()?.document)
}

/// Records in the settings of a backup that a new cluster starts with them at `now_ms`.
pub(crate) fn mark_as_restored(settings: &mut Settings, now_ms: u64) {
    if let Some(first) = settings.versions.first_mut() {
        let mut note = VersionNote::parse(&first.note);
        note.origin = Some(Origin::Backup(now_ms));
        first.note = note.encode();
    }
}

/// Returns what a node must save in the cluster with these settings and this lineage. `own` is what
/// it has saved. The result lacks the node's `[chain]`, unless the settings are the founding ones.
pub(super) fn to_save(
    settings: &Settings,
    lineage: u64,
    own: Option<&SavedSettings>,
) -> Option<SavedSettings> {
    let stamp = match standing(settings) {
        Standing::Founded => return None,
        Standing::Taken(stamp) => stamp,
        Standing::Chosen(version) => {
            SavedStamp::new(lineage, version, rank(settings, lineage, own))
        }
    };
    let is_due = |own: &SavedSettings| {
        let lacks_chains = own.founded.is_none() && !own.stamp.is_newer_than(stamp);
        stamp.is_newer_than(own.stamp) || lacks_chains
    };
    let document = own.is_none_or(is_due).then_some(&settings.newest()?.document)?.clone();
    let founded = founded(settings);
    // Without a change in the cluster, every edit of a file is newer than these settings.
    let is_unchanged = stamp.lineage == lineage && stamp.version == 1;
    let configured = founded.filter(|_| is_unchanged && restored_ms(settings).is_none());
    Some(SavedSettings { stamp, founded, configured, document })
}

/// Returns the rank of a cluster: its time, but above all clusters that it or the node has seen.
fn rank(settings: &Settings, lineage: u64, own: Option<&SavedSettings>) -> u64 {
    // Nodes of release 0.2.0 may be members, and their files rank by the time of the last change.
    let timed =
        if settings.level < SUCCESSION_LEVEL { settings.newest() } else { settings.first() };
    let time_ms = timed.map_or(0, |version| version.applied_s.saturating_mul(1000));
    let seen = origins(settings).filter_map(|origin| match origin {
        Origin::Saved(stamp) | Origin::EditedSince(stamp) => Some(stamp),
        _ => None,
    });
    let above = |stamp: SavedStamp| stamp.rank.saturating_add((stamp.lineage != lineage).into());
    let least = seen.chain(own.map(|own| own.stamp)).map(above);
    least.chain(restored_ms(settings)).fold(time_ms, u64::max)
}

#[cfg(test)]
mod tests {
    use super::super::saved::tests::{document, saved};
    use super::*;
    use nearstate_placement::system::settings::SettingsVersion;

    const OLD: u64 = 7;
    const NEW: u64 = 8;

    /// Returns a cluster with these documents and origins after `document(1)`. Its clock shows 1 s.
    fn cluster(later: &[(u16, Option<Origin>)]) -> Settings {
        let version = |(number, &(port, origin))| SettingsVersion {
            number,
            applied_s: 1,
            note: VersionNote::new("", origin).encode(),
            document: document(port),
        };
        let versions = (1..).zip([(1, None)].iter().chain(later)).map(version).collect();
        Settings { level: SUCCESSION_LEVEL, versions, ..Settings::default() }
    }

    fn chain(port: u16) -> FounderChain {
        let fingerprint = Fingerprint::of_document(&document(port)).unwrap();
        FounderChain { fingerprint, modified_ms: Some(50) }
    }

    fn outcome(saved: SavedSettings, settings: &Settings) -> Outcome {
        Offer::of_member(saved, settings).outcome(settings, NEW)
    }

    #[test]
    fn a_founder_offers_the_highest_version_of_the_last_cluster() {
        let others = vec![saved(OLD, 9, 20), saved(NEW, 3, 10), saved(NEW, 2, 21)];
        let offer = Offer::of_founder(chain(1), Some(&saved(OLD, 4, 20)), others).unwrap();
        assert_eq!(offer, Offer { saved: saved(NEW, 3, 21), files: Vec::new(), is_edited: false });
        assert_eq!(Offer::of_founder(chain(1), None, Vec::new()), None);
    }

    #[test]
    fn only_an_edit_after_the_last_change_lets_the_file_win() {
        let synced = |version| SavedSettings {
            configured: Some(chain(20).fingerprint),
            ..saved(OLD, version, 10)
        };
        let released =
            |rank| SavedSettings { founded: None, configured: None, ..saved(OLD, 3, rank) };
        for (file, own, newest, is_edited, why) in [
            (1, None, saved(OLD, 3, 10), false, "the founder was away, and has the first chain"),
            (20, None, saved(OLD, 3, 10), true, "it was away, and has another chain"),
            (20, Some(saved(OLD, 3, 10)), saved(OLD, 3, 10), true, "edited after the change"),
            (20, Some(synced(3)), saved(OLD, 3, 10), false, "edited before the change"),
            (20, Some(synced(2)), saved(OLD, 3, 10), false, "edited before an earlier change"),
            (1, Some(synced(3)), saved(OLD, 3, 10), true, "edited back to the first chain"),
            (3, None, saved(OLD, 3, 10), false, "the file has the saved settings"),
            (1, None, released(60), false, "the file is older than that of release 0.2.0"),
            (1, None, released(40), true, "the file is newer than that of release 0.2.0"),
        ] {
            let offer = Offer::of_founder(chain(file), own.as_ref(), vec![newest]).unwrap();
            assert_eq!(offer.is_edited, is_edited, "{why}");
        }
    }

    #[test]
    fn a_late_node_gives_its_settings_only_to_a_cluster_that_no_operator_has_changed() {
        let second = saved(OLD, 2, 10).stamp;
        let mut restored = cluster(&[(2, Some(Origin::Saved(second)))]);
        mark_as_restored(&mut restored, 5);
        for (settings, expected) in [
            (cluster(&[]), Outcome::Take),
            (cluster(&[(2, Some(Origin::Saved(second))), (2, None)]), Outcome::Take),
            (cluster(&[(1, Some(Origin::Saved(saved(OLD, 4, 10).stamp)))]), Outcome::Known),
            (cluster(&[(2, Some(Origin::Saved(second))), (30, None)]), Outcome::Superseded),
            (cluster(&[(30, None), (1, Some(Origin::Undo(1)))]), Outcome::Superseded),
            (cluster(&[(1, Some(Origin::EditedSince(second)))]), Outcome::Superseded),
            (Settings { level: 1, ..cluster(&[]) }, Outcome::Superseded),
            (restored, Outcome::Superseded),
        ] {
            assert_eq!(outcome(saved(OLD, 3, 10), &settings), expected, "{settings:?}");
        }
        assert_eq!(outcome(saved(NEW, 3, 10), &cluster(&[])), Outcome::Known);
        let other = Some(chain(20).fingerprint);
        let of_other_file =
            SavedSettings { founded: other, configured: other, ..saved(OLD, 3, 10) };
        assert_eq!(outcome(of_other_file, &cluster(&[])), Outcome::KeepEdited);
    }

    #[test]
    fn settings_that_were_taken_over_do_not_hide_newer_ones() {
        let second = saved(OLD, 2, 10);
        let taken = cluster(&[(2, Some(Origin::Saved(second.stamp)))]);
        assert_eq!(to_save(&taken, NEW, None).map(|it| it.stamp), Some(second.stamp));
        assert_eq!(to_save(&taken, NEW, Some(&saved(OLD, 3, 10))), None);
        assert_eq!(to_save(&cluster(&[(1, None)]), NEW, Some(&second)), None, "only more shards");
    }

    #[test]
    fn an_edit_before_an_upgrade_wins_against_unchanged_settings() {
        let own = to_save(&Settings { level: 1, ..cluster(&[]) }, OLD, None).unwrap();
        assert_eq!(own.configured, Some(chain(1).fingerprint));
        assert!(Offer::of_founder(chain(20), Some(&own), Vec::new()).unwrap().is_edited);
    }

    #[test]
    fn a_change_ranks_above_earlier_clusters_whatever_the_clocks_show() {
        let future = saved(OLD, 9, u64::MAX / 2);
        let taken = cluster(&[(9, Some(Origin::Saved(future.stamp))), (30, None), (30, None)]);
        for (settings, own) in [(taken, None), (cluster(&[(30, None)]), Some(&future))] {
            let next = to_save(&settings, NEW, own).unwrap();
            assert!(next.stamp.is_newer_than(future.stamp) && next.document == document(30));
            assert_eq!(to_save(&settings, NEW, Some(&next)), None, "it is saved");
        }
    }
}
