//! Moves a slot from one shard to another, in stages. Runs on a node with a replica of the source
//! shard, preferably its owner.
//!
//! The caller decides which stage is next, and ensures that no other move is running. A stage may
//! be started any number of times, by any number of nodes, also after failures. All decisions are
//! stored in the logs of the two shards. A repeated stage proposes its steps again, and steps that
//! are already done report that. Copied pieces carry the number of their attempt, so two nodes that
//! drive one move do no harm: the target accepts only one attempt at a time, whole and in order.
//!
//! *Waiting writes.* From the seal on, the source redirects transactions of the slot to the target,
//! where they wait until the target has adopted the slot. This takes four log entries in sequence;
//! the second one contains the remaining changes. Reads are served throughout
//! ([`crate::flow::move_steps`]).

use super::driver::Store;
use crate::consensus::ProposeError;
use crate::flow::move_steps::{
    LargePiece, LargeTakenOut, MoveEntry, MoveReply, Obstacle, PIECE_KEYS_MAX,
    PIECE_POOL_BYTES_MAX, Piece, Step, TakeOut, TakenOut,
};
use crate::host::clock::boot_now;
use crate::payload::Reply;
use crate::shard::Shard;
use crate::types::{ShardId, SlotId};
use core::time::Duration;
use thiserror::Error;

/// Timeout of one step. It is shorter than that of a client's proposal, so that a blocked move is
/// cancelled before waiting clients time out.
const STEP_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Largest number of copy rounds. Each round copies the changes of the previous one. A slot that
/// changes faster than it is copied is sealed after the last round.
const ROUNDS_MAX: u32 = 16;
/// Number of remaining entries that are copied after the seal.
const REST_ITEMS: usize = 32;
/// Most bytes of large values in the last round before the seal. A longer round leaves more
/// changes, for which the slot's writes would wait.
const REST_LARGE_BYTES: usize = 512 << 10;

/// An order to move a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotOrder {
    /// The move's number. It is larger than the numbers of all earlier moves.
    pub number: u64,
    /// The slot to move.
    pub slot: SlotId,
    /// The shard that holds the slot.
    pub from: ShardId,
    /// The shard that receives the slot.
    pub to: ShardId,
}

/// The progress of an attempt to copy a slot. The second stage continues from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    attempt: u64,
    pieces: u32,
    /// Whether the target already serves reads of the slot, so that only the end of the switch is
    /// missing.
    is_shown: bool,
    /// The version of the source's pools that the target knows.
    pools: u64,
}

/// Reasons why a stage did not complete.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MoveError {
    /// The caller should repeat the stage.
    #[error("{0}; the stage is repeated")]
    Again(String),
    /// The move must be cancelled.
    #[error("the move is impossible: {0}")]
    Impossible(#[from] Obstacle),
    /// The target has cancelled the move.
    #[error("the move was cancelled")]
    GivenUp,
    /// The target already holds the slot.
    #[error("the slot has moved already")]
    Adopted,
}

fn again(reason: impl ToString) -> MoveError {
    MoveError::Again(reason.to_string())
}

impl Store {
    /// Lets moved entries keep their idle times. The cluster must be at level 3.
    #[doc(hidden)]
    pub fn move_idle_times(&self) {
        self.shards.values().for_each(|shard| shard.parts.moves.allow_idle_times());
    }

    /// First stage: copies the slot while the source serves it, until few changes are left. Clients
    /// notice nothing.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub async fn copy_slot(&self, order: &SlotOrder) -> Result<Copied, MoveError> {
        // A unique number that is never 0.
        let attempt = self.node().0 << 48 | boot_now().0 >> 4 | 1;
        self.take_out(order, [TakeOut::Watch(order.slot)]).await?;
        let mut copied = Copied { attempt, pieces: 0, is_shown: false, pools: 0 };
        loop {
            let begin = Step::Begin { attempt, slot: order.slot };
            match self.step(order.to, order.number, begin).await? {
                MoveReply::Done => break,
                MoveReply::More => {}
                MoveReply::Shown => {
                    self.take_out(order, [TakeOut::Forget]).await?;
                    return Ok(Copied { is_shown: true, ..copied });
                }
                MoveReply::Over { holds: true } => return Err(MoveError::Adopted),
                MoveReply::Over { holds: false } => return Err(MoveError::GivenUp),
                other => return Err(unexpected(other)),
            }
        }
        self.share_pools(order, &mut copied).await?;
        let mut rounds = 0;
        let mut large_bytes = 0;
        while rounds < ROUNDS_MAX {
            let (piece, is_all) = self.next_piece(order).await?;
            let items = piece.items();
            if items > 0 {
                large_bytes += self.send(order, &mut copied, piece).await?;
            }
            if is_all {
                if items <= REST_ITEMS && large_bytes <= REST_LARGE_BYTES {
                    break;
                }
                (rounds, large_bytes) = (rounds + 1, 0);
            }
        }
        Ok(copied)
    }

    /// Second stage: seals the slot, sends the remaining changes, and lets the target serve it.
    /// From then on only [`Store::give_up_target`] may cancel the move.
    ///
    /// # Errors
    /// See [`MoveError`]. After [`MoveError::Impossible`] the caller must make the target cancel
    /// the move.
    pub async fn switch_slot(
        &self,
        order: &SlotOrder,
        copied: Option<Copied>,
    ) -> Result<(), MoveError> {
        match self.switch(order, copied).await {
            Err(MoveError::Adopted) => Ok(()),
            ended => ended,
        }
    }

    async fn switch(&self, order: &SlotOrder, copied: Option<Copied>) -> Result<(), MoveError> {
        let copied = match copied {
            Some(copied) => copied,
            None => self.copy_slot(order).await?,
        };
        let &SlotOrder { number, slot, from, to } = order;
        self.take_required_step(from, number, Step::Seal { slot, to }).await?;
        let attempt = copied.attempt;
        if !copied.is_shown {
            let (Copied { pieces, .. }, last) = self.send_rest(order, copied).await?;
            self.take_required_step(to, number, Step::Show { attempt, pieces, last }).await?;
        }
        self.take_required_step(from, number, Step::Close { slot }).await?;
        self.take_required_step(to, number, Step::Adopt { attempt }).await
    }

    /// Takes a step that must succeed for the move to continue.
    async fn take_required_step(
        &self,
        shard: ShardId,
        number: u64,
        step: Step,
    ) -> Result<(), MoveError> {
        match self.step(shard, number, step).await? {
            MoveReply::Done => Ok(()),
            MoveReply::Impossible(obstacle) => Err(obstacle.into()),
            other => Err(unexpected(other)),
        }
    }

    /// Last stage, after the cluster's map names the new shard: removes the slot's entries from the
    /// source.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub async fn drop_slot(&self, order: &SlotOrder) -> Result<(), MoveError> {
        self.take_out(order, [TakeOut::Watch(order.slot)]).await?;
        let nothing = Step::Drop { keys: Vec::new(), is_last: false };
        match self.step(order.from, order.number, nothing).await? {
            MoveReply::More => {}
            MoveReply::Over { .. } => {
                self.take_out(order, [TakeOut::Forget]).await?;
                return Ok(());
            }
            other => return Err(unexpected(other)),
        }
        // This replica may be behind. Only after it has applied the seal it holds all entries of
        // the slot.
        self.until_sealed(order).await?;
        loop {
            let (piece, is_last) = self.next_piece(order).await?;
            if piece.items() == 0 && !is_last {
                continue;
            }
            let keys = piece.entries.iter().map(|moved| moved.key).chain(piece.removed).collect();
            match self.step(order.from, order.number, Step::Drop { keys, is_last }).await? {
                MoveReply::More if !is_last => {}
                MoveReply::Done | MoveReply::Over { .. } => break,
                other => return Err(unexpected(other)),
            }
        }
        self.take_out(order, [TakeOut::Forget]).await?;
        Ok(())
    }

    /// Makes the target cancel a move. Returns `false` if the target has already adopted the slot.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub async fn give_up_target(&self, order: &SlotOrder) -> Result<bool, MoveError> {
        loop {
            let step = Step::GiveUp { slot: order.slot };
            match self.step(order.to, order.number, step).await? {
                MoveReply::More => {}
                MoveReply::Done => return Ok(true),
                MoveReply::Over { holds } => return Ok(!holds),
                other => return Err(unexpected(other)),
            }
        }
    }

    /// Lets the source serve the slot again. Only for moves that the target can no longer adopt.
    ///
    /// # Errors
    /// See [`MoveError`].
    pub async fn unseal_slot(&self, order: &SlotOrder) -> Result<(), MoveError> {
        let unseal = Step::Unseal { slot: order.slot };
        match self.step(order.from, order.number, unseal).await? {
            MoveReply::Done | MoveReply::Over { .. } => {}
            other => return Err(unexpected(other)),
        }
        self.take_out(order, [TakeOut::Forget]).await?;
        Ok(())
    }

    /// Sends the changes from before the seal, and the pools. Returns the last piece unsent.
    async fn send_rest(
        &self,
        order: &SlotOrder,
        mut copied: Copied,
    ) -> Result<(Copied, Piece), MoveError> {
        self.until_sealed(order).await?;
        self.share_pools(order, &mut copied).await?;
        let asks = [TakeOut::Pools { number: order.number }, TakeOut::Next];
        let [TakenOut::Pools(pools), next] = self.take_out(order, asks).await? else {
            return Err(again("the move is not running here"));
        };
        let mut parts = pools.chunks(PIECE_POOL_BYTES_MAX).peekable();
        let (mut piece, mut is_all) = piece_of(next)?;
        loop {
            piece.pools = parts.next().unwrap_or_default().to_vec();
            // Large values follow their entries, so these cannot be in the last piece.
            if is_all && parts.peek().is_none() && !self.source(order)?.parts.moves.is_large_due() {
                return Ok((copied, piece));
            }
            self.send(order, &mut copied, piece).await?;
            (piece, is_all) = match is_all {
                true => (Piece::default(), true),
                false => self.next_piece(order).await?,
            };
        }
    }

    /// Makes the target know the pools of the source. Ports of the slot may be in a pool that was
    /// added a moment ago.
    async fn share_pools(&self, order: &SlotOrder, copied: &mut Copied) -> Result<(), MoveError> {
        let source = self.source(order)?;
        if source.parts.moves.pools_version() <= copied.pools {
            return Ok(());
        }
        let pools = source.replica.inspect(|machine| machine.flows()?.changed_pools()).await;
        let (_, pools) = pools.ok_or_else(|| again("this node's replica has stopped"))?;
        if let Some(pools) = pools {
            self.set_pools_within(order.to, &pools, STEP_TIMEOUT).await.map_err(again)?;
            copied.pools = pools.version();
        }
        Ok(())
    }

    /// Waits until this node's replica has applied the seal.
    async fn until_sealed(&self, order: &SlotOrder) -> Result<(), MoveError> {
        let moves = self.source(order)?.parts.moves.clone();
        let sealed = tokio::time::timeout(STEP_TIMEOUT, moves.sealed(order.number));
        sealed.await.map_err(|_| again("this node's replica of the source is behind"))
    }

    async fn next_piece(&self, order: &SlotOrder) -> Result<(Piece, bool), MoveError> {
        let [next] = self.take_out(order, [TakeOut::Next]).await?;
        piece_of(next)
    }

    /// Sends a piece, and then the large values of its entries. Returns the bytes of the latter.
    async fn send(
        &self,
        order: &SlotOrder,
        copied: &mut Copied,
        piece: Piece,
    ) -> Result<usize, MoveError> {
        debug_assert!(piece.entries.len() <= PIECE_KEYS_MAX);
        let step = Step::Piece { attempt: copied.attempt, place: copied.pieces, piece };
        self.send_encoded(order, copied, MoveEntry::new(order.number, step).encode()).await?;
        let source = self.source(order)?;
        let mut large_bytes = 0;
        while source.parts.moves.is_large_due() {
            let edits = match source.replica.take_out_large().await {
                LargeTakenOut::Edits(edits) => edits,
                LargeTakenOut::Done => break,
                LargeTakenOut::Lost => return Err(again("changes were not recorded")),
            };
            let piece = LargePiece::new(order.number, copied.attempt, copied.pieces, &edits);
            self.send_encoded(order, copied, piece.encode()).await?;
            large_bytes += edits.len();
        }
        Ok(large_bytes)
    }

    async fn send_encoded(
        &self,
        order: &SlotOrder,
        copied: &mut Copied,
        piece: Vec<u8>,
    ) -> Result<(), MoveError> {
        match self.propose_step(order.to, order.number, piece).await? {
            MoveReply::Done => {
                copied.pieces += 1;
                Ok(())
            }
            MoveReply::Over { holds: true } => Err(MoveError::Adopted),
            MoveReply::Over { holds: false } => Err(again("the target says the move is over")),
            MoveReply::Impossible(obstacle) => Err(obstacle.into()),
            other => Err(unexpected(other)),
        }
    }

    fn source(&self, order: &SlotOrder) -> Result<&Shard, MoveError> {
        let shard = self.shards.get(&order.from).ok_or_else(|| again("no such shard"))?;
        Ok(shard)
    }

    /// Reads entries out of this node's replica of the source.
    async fn take_out<const N: usize>(
        &self,
        order: &SlotOrder,
        asks: [TakeOut; N],
    ) -> Result<[TakenOut; N], MoveError> {
        let taken = self.source(order)?.replica.take_out(asks).await;
        taken.ok_or_else(|| again("this node's replica of the source has stopped"))
    }

    /// Writes a step to a shard's log. A repeated step changes nothing.
    async fn step(&self, shard: ShardId, number: u64, step: Step) -> Result<MoveReply, MoveError> {
        self.propose_step(shard, number, MoveEntry::new(number, step).encode()).await
    }

    async fn propose_step(
        &self,
        shard: ShardId,
        number: u64,
        payload: Vec<u8>,
    ) -> Result<MoveReply, MoveError> {
        match self.propose_within(shard, payload, STEP_TIMEOUT).await {
            Ok(Reply::System(bytes)) => {
                MoveReply::decode(&bytes).ok_or_else(|| again("an invalid reply"))
            }
            Ok(_) => Err(again(format!("{shard} gave no reply to a step of a move"))),
            Err(error @ (ProposeError::Payload(_) | ProposeError::TooLarge(_))) => {
                tracing::error!(%shard, number, %error, "a step of a move is invalid");
                Err(MoveError::Impossible(Obstacle::Contradiction))
            }
            Err(error) => Err(again(error)),
        }
    }
}

fn piece_of(taken: TakenOut) -> Result<(Piece, bool), MoveError> {
    match taken {
        TakenOut::Piece(piece, is_all) => Ok((*piece, is_all)),
        _ => Err(again("changes were not recorded")),
    }
}

fn unexpected(reply: MoveReply) -> MoveError {
    again(match reply {
        MoveReply::Done => "a shard has done a step that this node did not expect".to_owned(),
        MoveReply::More => "a shard has more to do than this node expected".to_owned(),
        MoveReply::Over { .. } => "a shard has already ended this move".to_owned(),
        MoveReply::OtherAttempt => "a shard follows another attempt of this move".to_owned(),
        MoveReply::Impossible(obstacle) => obstacle.to_string(),
        MoveReply::OutOfTurn => "a shard has got a step out of its order".to_owned(),
        MoveReply::Shown => "a shard already shows the entries of the slot".to_owned(),
    })
}
