//! Finds the handler of a control message. The first byte tells the encoding.
//!
//! | first byte | message |
//! |---|---|
//! | `{` | JSON text. Its first key selects a feature, one of [`FAMILIES`], or else [`Question`] |
//! | [`FILE_STATE_BYTE`] | the state of a durable node's files |
//! | [`dry_run::DRY_RUN_BYTE`] | a dry run of a transaction |
//! | 0xb2 | a [`LogMessage`] |
//! | 0xac | a [`FileMessage`] |
//! | [`API_VERSION`](nearstate_placement::messages::api::API_VERSION) | a [`Request`] |
//!
//! **Invariant:** A message that cannot be read is refused in a form that its sender reads. Test:
//! `an_unreadable_message_is_refused_in_the_form_of_its_sender`.

use super::dry_run;
use super::envelope::{Envelope, names_of};
use super::file_transfer::FileMessage;
use super::live::LiveQuestion;
use super::nat::drained_ports::DrainQuestion;
use super::node_steering::{NodeSteering, SteeringQuestion};
use super::placement::PlacementQuestion;
use super::refusal::{Refusal, RefusalForm};
use super::routing_log::LogMessage;
use super::tenants::TenantQuestion;
use super::witness_records::{FILE_STATE_BYTE, FileState};
use nearstate_placement::Map;
use nearstate_placement::messages::api::Request;
use nearstate_placement::messages::backup::BackupRequest;
use nearstate_placement::messages::questions::{self, Question};
use nearstate_placement::messages::records::RecordQuestion;
use nearstate_store::{NodeId, ShardId, Transaction};

/// Why a report of files is refused.
pub(crate) const NO_WITNESS: &str = "only durable nodes report their files to each other";

/// The sender of a control message, as the handshake of its connection has established it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A command, a steerer, or a node without an id.
    Client,
    /// Another member of the cluster.
    Node(NodeId),
}

impl Caller {
    /// Returns the caller's id if it is a member.
    pub(crate) const fn node(self) -> Option<NodeId> {
        match self {
            Self::Client => None,
            Self::Node(node) => Some(node),
        }
    }

    /// Names the caller for the log.
    pub(crate) fn label(self, map: &Map) -> String {
        self.node().map_or_else(|| "a client".to_owned(), |node| map.label(node))
    }
}

impl From<Option<NodeId>> for Caller {
    fn from(node: Option<NodeId>) -> Self {
        node.map_or(Self::Client, Self::Node)
    }
}

/// A control message to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ControlMessage<'a> {
    /// A question that the feature at this position decodes and answers.
    Feature { at: usize, envelope: Envelope<'a> },
    /// A request of release 0.1.0.
    Request(Request),
    /// A question about the node or its cluster, or a change of the cluster.
    Question(Question),
    /// A request of a backup.
    Backup(BackupRequest),
    /// The keeper of addresses asks which ports can leave their slots.
    Drain(DrainQuestion),
    /// A question about the cluster's records, or a change of them.
    Records(RecordQuestion),
    /// A question about the placement, or the order of a rebalance.
    Placement(PlacementQuestion),
    /// A steerer asks for this node's [`NodeSteering`].
    Steering,
    /// An operator asks about the present load, drops or flows.
    Live(LiveQuestion),
    /// A question about tenants or their usage, or a change of a tenant.
    Tenants(TenantQuestion),
    /// A durable node reports what its files hold.
    FileState(FileState),
    /// A part of a file of the settings, or a question about one.
    File(FileMessage),
    /// A member reads the routing log, or passes on packets of the edge's sessions.
    Log(LogMessage),
    /// A trace asks what would become of a transaction.
    DryRun { shard: ShardId, transaction: Box<Transaction> },
}

/// A message that this node cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unreadable {
    pub(crate) refusal: Refusal,
    pub(crate) form: RefusalForm,
}

/// An enum of questions that the node answers itself.
struct Family {
    names: fn() -> &'static [&'static str],
    decode: fn(&[u8]) -> Option<ControlMessage<'static>>,
}

/// All such enums apart from [`Question`].
const FAMILIES: [Family; 7] = [
    Family {
        names: names_of::<BackupRequest>,
        decode: |text| BackupRequest::decode(text).ok().map(ControlMessage::Backup),
    },
    Family {
        names: names_of::<DrainQuestion>,
        decode: |text| DrainQuestion::decode(text).map(ControlMessage::Drain),
    },
    Family {
        names: names_of::<RecordQuestion>,
        decode: |text| RecordQuestion::decode(text).ok().map(ControlMessage::Records),
    },
    Family {
        names: names_of::<PlacementQuestion>,
        decode: |text| PlacementQuestion::decode(text).map(ControlMessage::Placement),
    },
    Family {
        names: names_of::<SteeringQuestion>,
        decode: |text| NodeSteering::is_question(text).then_some(ControlMessage::Steering),
    },
    Family {
        names: names_of::<LiveQuestion>,
        decode: |text| LiveQuestion::decode(text).map(ControlMessage::Live),
    },
    Family {
        names: names_of::<TenantQuestion>,
        decode: |text| TenantQuestion::decode(text).map(ControlMessage::Tenants),
    },
];

impl<'a> ControlMessage<'a> {
    /// Decodes a message for a node that knows the levels up to `level`. Level 0 has no JSON text.
    /// `feature_of` returns the position of the feature that answers a question of this name.
    pub(crate) fn decode(
        message: &'a [u8],
        level: u32,
        feature_of: impl Fn(&str) -> Option<usize>,
    ) -> Result<Self, Unreadable> {
        let unreadable =
            |reason: String, form| Unreadable { refusal: Refusal::for_good(reason), form };
        if level > 0 && questions::is_text(message) {
            let by_name = Envelope::open(message).and_then(|envelope| {
                if let Some(at) = feature_of(envelope.name) {
                    return Some(Self::Feature { at, envelope });
                }
                let family = FAMILIES.iter().find(|it| (it.names)().contains(&envelope.name))?;
                (family.decode)(message)
            });
            // `Question` also words each refusal, and takes `settings` without the key `records`.
            let question = || Question::decode(message).map(Self::Question);
            return by_name.map_or_else(question, Ok).map_err(|error| Unreadable {
                refusal: Refusal::of_question(error),
                form: RefusalForm::Text,
            });
        }
        if message.first() == Some(&FILE_STATE_BYTE) {
            let state = FileState::of_question(message).map(Self::FileState);
            return state.ok_or_else(|| unreadable(NO_WITNESS.to_owned(), RefusalForm::Archive));
        }
        if let Some(message) = FileMessage::decode(message) {
            return Ok(Self::File(message));
        }
        if let Some(message) = LogMessage::decode(message) {
            return Ok(Self::Log(message));
        }
        if let Some((shard, transaction)) = dry_run::read_question(message) {
            return Ok(Self::DryRun { shard, transaction: Box::new(transaction) });
        }
        Request::decode(message).map(Self::Request).map_err(|error| {
            unreadable(format!("the request cannot be read: {error}"), RefusalForm::Archive)
        })
    }

    /// Returns the form in which the sender expects a refusal.
    pub(crate) const fn refusal_form(&self) -> RefusalForm {
        match self {
            Self::Feature { .. }
            | Self::Question(_)
            | Self::Drain(_)
            | Self::Records(_)
            | Self::Placement(_)
            | Self::Steering
            | Self::Live(_)
            | Self::Tenants(_)
            | Self::Log(_) => RefusalForm::Text,
            Self::Backup(_) => RefusalForm::Backup,
            Self::Request(_) | Self::File(_) | Self::FileState(_) | Self::DryRun { .. } => {
                RefusalForm::Archive
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::system::settings::LEVEL;
    use nearstate_store::{Key, TenantId, TransactionId, Write};
    use std::collections::BTreeSet;

    fn decode(bytes: &[u8]) -> Result<ControlMessage<'_>, Unreadable> {
        ControlMessage::decode(bytes, LEVEL, |name| (name == "backend-census").then_some(2))
    }

    fn transaction() -> Transaction {
        Transaction {
            id: TransactionId { client: 3, serial: 1 },
            writes: [Write::Delete(Key([1; 5]))].into_iter().collect(),
            ..Transaction::default()
        }
    }

    #[test]
    fn each_kind_of_message_is_decoded_and_has_its_form_of_refusal() {
        let shard = ShardId(2);
        let files = FileState::default();
        for (bytes, expected, form) in [
            (
                Request::Shard(shard).encode(),
                ControlMessage::Request(Request::Shard(shard)),
                RefusalForm::Archive,
            ),
            (
                br#"{"set-shards":{"wanted":4,"of-a-later-release":1}}"#.to_vec(),
                ControlMessage::Question(Question::SetShards { wanted: 4 }),
                RefusalForm::Text,
            ),
            (NodeSteering::question(), ControlMessage::Steering, RefusalForm::Text),
            (
                br#"{"copy-shard":{"shard":2}}"#.to_vec(),
                ControlMessage::Backup(BackupRequest::CopyShard { shard: 2 }),
                RefusalForm::Backup,
            ),
            (
                [&[0xa7, 1][..], &[0; 14]].concat(),
                ControlMessage::FileState(files),
                RefusalForm::Archive,
            ),
            (
                dry_run::question(shard, transaction()),
                ControlMessage::DryRun { shard, transaction: Box::new(transaction()) },
                RefusalForm::Archive,
            ),
        ] {
            assert_eq!(decode(&bytes).as_ref(), Ok(&expected));
            assert_eq!(expected.refusal_form(), form, "{expected:?}");
            let cut = decode(&bytes[..bytes.len() - 1]);
            assert!(cut.is_err(), "{expected:?} without its last byte");
        }
    }

    #[test]
    fn the_first_key_selects_the_handler() {
        let of_tenant = |question| LiveQuestion::OfTenant { id: 7, question: Box::new(question) };
        let text = r#"{"backend-census":{}}"#;
        let census = |tenant| ControlMessage::Feature {
            at: 2,
            envelope: Envelope { name: "backend-census", tenant, text },
        };
        let functions = of_tenant(LiveQuestion::Functions {});
        let settings = Question::Settings { newer_than: (2, 1), wait_ms: 0 };
        let records = RecordQuestion::Settings { newer_than: (2, 1), wait_ms: 0, records: 3 };
        let drain = DrainQuestion::DrainedPorts { shard: 1 };
        let placement = PlacementQuestion::Preferences {};
        let tenants = TenantQuestion::RemoveEdge {};
        for (bytes, expected) in [
            (text.into(), census(None)),
            (of_tenant(LiveQuestion::BackendCensus {}).encode(), census(Some(TenantId(7)))),
            (functions.encode(), ControlMessage::Live(functions)),
            (settings.encode(), ControlMessage::Question(settings)),
            (records.encode(), ControlMessage::Records(records)),
            (drain.encode(), ControlMessage::Drain(drain)),
            (placement.encode(), ControlMessage::Placement(placement)),
            (tenants.encode(), ControlMessage::Tenants(tenants)),
        ] {
            assert_eq!(decode(&bytes), Ok(expected));
        }
        assert!(decode(br#"{"of-tenant":{"id":7,"question":{"remove-edge":{}}}}"#).is_err());
    }

    #[test]
    fn only_settings_is_the_name_of_two_questions() {
        let mut names = BTreeSet::from_iter(names_of::<Question>());
        let all = FAMILIES.iter().flat_map(|it| (it.names)());
        assert_eq!(Vec::from_iter(all.filter(|name| !names.insert(*name))), [&"settings"]);
    }

    #[test]
    fn an_unreadable_message_is_refused_in_the_form_of_its_sender() {
        const NO_REQUEST: &str = "the request cannot be read: ";
        const NO_QUESTION: &str = "this release cannot answer the question: ";
        for (bytes, level, form, begins) in [
            (&b""[..], LEVEL, RefusalForm::Archive, NO_REQUEST),
            (&[0xff, 1], LEVEL, RefusalForm::Archive, NO_REQUEST),
            (&[0xa7, 2], LEVEL, RefusalForm::Archive, NO_WITNESS),
            (&[0xa8, 2], LEVEL, RefusalForm::Archive, NO_REQUEST),
            (br#"{"of-a-later-release":{}}"#, LEVEL, RefusalForm::Text, NO_QUESTION),
            (br#"{"copy-shard":{}}"#, LEVEL, RefusalForm::Text, NO_QUESTION),
            (br#"{"levels":{}}"#, 0, RefusalForm::Archive, NO_REQUEST),
        ] {
            let unreadable = ControlMessage::decode(bytes, level, |_| None).unwrap_err();
            let reason = unreadable.refusal.to_string();
            assert!(reason.starts_with(begins), "{bytes:?}: {reason}");
            assert_eq!(unreadable, Unreadable { refusal: Refusal::for_good(reason), form });
        }
    }
}
