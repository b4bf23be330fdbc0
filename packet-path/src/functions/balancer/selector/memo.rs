//! What the selector remembers over the passes of one packet.

use crate::extension::Call;

#[derive(Clone, Copy, Debug)]
pub(super) struct Memo {
    /// The backend that the method has counted the packet for.
    pub(super) picked: Option<usize>,
    /// Whether an earlier pass has looked for a failed SYN.
    pub(super) has_looked: bool,
    /// The number of the retry that it has found due, or 0.
    pub(super) retry: u8,
}

impl Memo {
    pub(super) fn of(call: &mut Call<'_>) -> Self {
        let [low, high, has_looked, retry] = call.memo().to_le_bytes();
        let picked = usize::from(u16::from_le_bytes([low, high])).checked_sub(1);
        Self { picked, has_looked: has_looked == 1, retry }
    }

    pub(super) fn keep(self, call: &mut Call<'_>) {
        let [low, high] = self.picked.map_or(0, |backend| backend as u16 + 1).to_le_bytes();
        *call.memo() = u32::from_le_bytes([low, high, self.has_looked.into(), self.retry]);
    }
}
