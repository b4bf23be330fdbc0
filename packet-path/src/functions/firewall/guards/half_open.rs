//! Gives a short lifetime to the entries that any function writes for a half-open connection.
//!
//! The budget admits a new connection for each one that expires. So a flood would still fill the
//! table if NAT or balancer kept their entries for longer than the firewall. The segment that ends
//! a handshake rewrites all these entries, with their usual lifetimes.

use crate::extension::{Call, Halt, PacketFunction, SettingsError, Setup};
use crate::functions::bounds::within;
use crate::functions::firewall;
use crate::nf::state_key::KeyKind;

/// The shortest lifetime. It outlasts the first two retransmissions of a SYN (RFC 6298).
const TIMEOUT_S_MIN: u32 = 3;

/// Wraps the whole chain.
#[derive(Clone, Copy, Debug)]
struct ShortLives {
    timeout_s: u32,
    /// Writes with this lifetime get the short one. Others may serve established connections.
    transitory_s: u32,
}

pub(super) fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let chain = setup.chain();
    let Some(config) = chain.firewall.as_ref().and_then(|it| it.half_open) else { return Ok(()) };
    let transitory_s = chain.timeouts.tcp_transitory_s;
    if transitory_s >= chain.timeouts.tcp_established_s {
        let message = "the budget needs a tcp_transitory_s below tcp_established_s; lower it";
        return Err(SettingsError::new("half_open", message));
    }
    let timeout_s = within("half_open.timeout_s", config.timeout_s, TIMEOUT_S_MIN..=transitory_s)?;
    setup.wrap_all(ShortLives { timeout_s, transitory_s });
    Ok(())
}

impl PacketFunction for ShortLives {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let ended = call.inner();
        if call.has_requests() && is_half_open(call)? {
            call.replace_lifetime(self.transitory_s, self.timeout_s);
        }
        ended
    }
}

/// Whether the connection is half-open after the packet's changes. The admission gives all changes
/// of such a connection a condition on the firewall's entry.
fn is_half_open(call: &mut Call<'_>) -> Result<bool, Halt> {
    let Some(key) = call.required_key(KeyKind::Firewall) else { return Ok(false) };
    if let Some(write) = call.requested(&key) {
        return Ok(firewall::is_half_open(write.value));
    }
    let entry = call.peek(call.slot(), &key)?;
    Ok(entry.is_some_and(|entry| firewall::is_half_open(&entry.value)))
}
