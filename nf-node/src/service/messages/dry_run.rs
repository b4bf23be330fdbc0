//! Messages that ask the owner of a shard for a dry run: what would become of a transaction. Nodes
//! that trace a packet send them.
//!
//! ```text
//! question   DRY_RUN_BYTE, 1 (version), shard 2, a batch of one transaction
//! answer     DRY_RUN_BYTE, 1 (version), then 0 and the port taken 6 (zeros: none), or the
//!            number of a refusal
//! ```
//!
//! Numbers are little-endian. The encoding is pure. Decoding returns a value or nothing.

use crate::trace::DryRun;
use nearstate_store::transaction::Batch;
use nearstate_store::{Refusal, ShardId, Transaction, decode_batch, encode_batch};

/// First byte of these messages. Those of [`nearstate_placement::messages::api`] have their version
/// there. A node that does not know this byte answers that it cannot read the message.
pub const DRY_RUN_BYTE: u8 = 0xa8;
const VERSION: u8 = 1;
const _: () = assert!(DRY_RUN_BYTE != nearstate_placement::messages::api::API_VERSION);
const _: () = assert!(DRY_RUN_BYTE != super::witness_records::FILE_STATE_BYTE);

/// Refusals in the order of their numbers in answers, which start at 1.
const REFUSALS: [Refusal; 7] = [
    Refusal::TableFull,
    Refusal::PoolEmpty,
    Refusal::QuotaReached,
    Refusal::NotThisSlot,
    Refusal::IdForgotten,
    Refusal::Malformed,
    Refusal::VersionsUsedUp,
];

/// Encodes a question about a transaction.
#[must_use]
pub fn question(shard: ShardId, transaction: Transaction) -> Vec<u8> {
    let batch = Batch { transactions: vec![transaction], ..Batch::default() };
    let shard = shard.0.to_le_bytes();
    [&[DRY_RUN_BYTE, VERSION], &shard[..], &encode_batch(&batch)].concat()
}

/// Decodes a question.
#[must_use]
pub fn read_question(message: &[u8]) -> Option<(ShardId, Transaction)> {
    let rest = message.strip_prefix(&[DRY_RUN_BYTE, VERSION])?;
    let (shard, batch) = rest.split_first_chunk()?;
    let mut batch = decode_batch(batch).ok().filter(|batch| batch.seen.is_empty())?;
    let transaction = batch.transactions.pop()?;
    batch.transactions.is_empty().then_some((ShardId(u16::from_le_bytes(*shard)), transaction))
}

/// Encodes an answer.
#[must_use]
pub fn answer(result: DryRun) -> Vec<u8> {
    let said = match result {
        DryRun::Commits(taken) => [&[0], &taken.unwrap_or_default()[..]].concat(),
        DryRun::Refused(refusal) => {
            let place = REFUSALS.iter().position(|one| *one == refusal);
            vec![place.map_or(u8::MAX, |place| place as u8 + 1)]
        }
        DryRun::Unknown | DryRun::Silent => vec![u8::MAX],
    };
    [&[DRY_RUN_BYTE, VERSION], &said[..]].concat()
}

/// Decodes an answer. The answer of a node that does not know these messages is unknown.
#[must_use]
pub fn read_answer(message: &[u8]) -> DryRun {
    match message.strip_prefix(&[DRY_RUN_BYTE, VERSION]) {
        Some([0, taken @ ..]) => {
            let taken = taken.try_into().ok().filter(|taken| *taken != [0; 6]);
            DryRun::Commits(taken)
        }
        Some([number]) => {
            let refusal = REFUSALS.get(usize::from(*number) - 1);
            refusal.map_or(DryRun::Unknown, |refusal| DryRun::Refused(*refusal))
        }
        _ => DryRun::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::messages::api::{Request, Response};
    use nearstate_store::{Key, SlotId, TransactionId, Write};

    #[test]
    fn questions_and_answers_survive_encoding_and_older_nodes_refuse_them() {
        let asked = Transaction {
            id: TransactionId { client: 3, serial: 1 },
            slot: SlotId(5),
            writes: [Write::Delete(Key([1; 5]))].into_iter().collect(),
            ..Transaction::default()
        };
        let message = question(ShardId(2), asked.clone());
        assert_eq!(read_question(&message), Some((ShardId(2), asked)));
        assert!(Request::decode(&message).is_err(), "nodes of release 0.1.0 refuse it");
        for cut in 0..message.len() {
            assert_eq!(read_question(&message[..cut]), None);
        }
        let refused = REFUSALS.map(DryRun::Refused);
        let taken = Some([198, 19, 0, 1, 4, 0]);
        let others = [DryRun::Commits(None), DryRun::Commits(taken), DryRun::Unknown];
        for said in refused.into_iter().chain(others) {
            assert_eq!(read_answer(&answer(said)), said);
        }
        let refusal = Response::Refused { reason: "cannot be read".into(), retry: false };
        assert_eq!(read_answer(&refusal.encode()), DryRun::Unknown);
    }
}
