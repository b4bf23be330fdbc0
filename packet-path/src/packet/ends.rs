//! A value for each end of a packet: addresses, ports or endpoints.

/// The values of a packet's source and destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends<T> {
    pub(crate) source: T,
    pub(crate) destination: T,
}

impl<T: Copy> Ends<T> {
    /// Gives both ends the same value, such as the identifier of an echo.
    #[inline(always)]
    pub(crate) const fn both(value: T) -> Self {
        Self { source: value, destination: value }
    }

    /// Returns the ends of a packet in the opposite direction.
    #[inline(always)]
    pub(crate) const fn reversed(self) -> Self {
        Self { source: self.destination, destination: self.source }
    }
}
