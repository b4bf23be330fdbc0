//! The bits that rules keep for hosts. The caller stores them, and the engine asks for them.

use arrayvec::ArrayVec;
use core::net::IpAddr;

/// Most xbits that one frame reads or changes.
const XBITS_MAX: usize = 8;

/// Names a bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct XbitKey {
    pub name: u32,
    pub host: IpAddr,
    /// The larger address of a pair.
    pub peer: Option<IpAddr>,
}

/// What one frame has done with a bit.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct XbitUse {
    pub key: XbitKey,
    /// The caller fills this in if the bit `is_read`, and inspects the frame again.
    pub stored: Option<bool>,
    pub is_read: bool,
    /// The seconds for which the bit is set from now on. 0 clears it.
    pub change: Option<u32>,
}

/// The bits of one frame. The caller clears them before the next one.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Xbits {
    pub uses: ArrayVec<XbitUse, XBITS_MAX>,
    pub has_overflowed: bool,
    /// Whether the caller keeps bits at all. Otherwise each lasts for one packet.
    pub are_stored: bool,
}

impl Xbits {
    fn entry(&mut self, key: XbitKey) -> Option<&mut XbitUse> {
        let at = self.uses.iter().position(|it| it.key == key).unwrap_or(self.uses.len());
        if at == self.uses.len() {
            let new = XbitUse { key, stored: None, is_read: false, change: None };
            self.has_overflowed |= self.uses.try_push(new).is_err();
        }
        self.uses.get_mut(at)
    }

    /// Returns `None` at the limit.
    pub(super) fn is_set(&mut self, key: XbitKey) -> Option<bool> {
        let entry = self.entry(key)?;
        entry.is_read |= entry.change.is_none();
        Some(entry.change.map_or(entry.stored == Some(true), |seconds| seconds > 0))
    }

    pub(super) fn change(&mut self, key: XbitKey, seconds: u32) {
        if let Some(entry) = self.entry(key) {
            entry.change = Some(seconds);
        }
    }
}
