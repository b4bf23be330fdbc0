//! Says which chains let a TCP connection wait for one commit, and why others need more.

use super::{BalancingMethod, ChainConfig, FunctionName};
use crate::extension::registry;

impl ChainConfig {
    /// Whether the firewall has `check_handshake = false`.
    pub(crate) fn skips_handshake_check(&self) -> bool {
        self.firewall.as_ref().is_some_and(|it| it.check_handshake == Some(false))
    }

    /// Returns the first setting for which all nodes must know the exact phase of each connection.
    pub(crate) fn needs_exact_phases(&self) -> Option<&'static str> {
        let names = self.function_names();
        let firewall = self.firewall.as_ref();
        let mut methods = self.services().iter().map(|service| service.method);
        let has_firewall = self.functions.contains(&FunctionName::Firewall);
        let reasons = [
            ("the check of handshakes", has_firewall && !self.skips_handshake_check()),
            ("a limit", firewall.is_some_and(|it| !it.limits.is_empty())),
            ("`half_open`", firewall.is_some_and(|it| it.half_open.is_some())),
            ("`tcp_window`", firewall.is_some_and(|it| it.tcp_window.is_some())),
            ("`least-connections`", methods.any(|it| it == BalancingMethod::LeastConnections)),
            (
                "a backend of several services or ports",
                self.load_balancer.iter().any(|it| !it.sharing_backends().is_empty()),
            ),
            ("`max_connections`", self.services().iter().any(|it| it.has_limits())),
            ("`retries`", self.services().iter().any(|it| it.retries > 0)),
            ("`proxy_protocol`", self.services().iter().any(|it| it.proxy_protocol.is_some())),
            ("`feedback`", names.contains(&"feedback")),
            ("a function of another program", !names.iter().copied().all(registry::is_shipped)),
        ];
        reasons.into_iter().find_map(|(reason, applies)| applies.then_some(reason))
    }
}
