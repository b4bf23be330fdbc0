//! A chain by the names of its functions, such as `firewall,nat`. It traces packets without a node.

use super::FlowError;
use super::trace::check_length;
use core::str::FromStr;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::{ChainConfig, ChainConfigError};
use nearstate_nf_node::trace::{Found, TraceRecord, trace_packet};
use nearstate_placement::Side;
use nearstate_store::{ShardId, Time};
use serde::Serialize;

/// Number of slots of a chain without a cluster.
const SLOTS: u32 = 1024;

/// A chain with the settings that the demo uses. Parsing refuses a chain that cannot be built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainList(ChainConfig);

impl FromStr for ChainList {
    type Err = ChainConfigError;

    fn from_str(text: &str) -> Result<Self, ChainConfigError> {
        let names: Vec<&str> = text.split(',').map(str::trim).collect();
        let config = ChainConfig::named(&names)?;
        Chain::new(&config, SLOTS)?;
        Ok(Self(config))
    }
}

/// One step of a packet through a chain without flow state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TraceStep {
    /// The step in words, in one line or several.
    pub text: String,
    /// Whether a node would read flow state after this step.
    pub precedes_read: bool,
}

impl ChainList {
    /// The configuration of the chain.
    #[must_use]
    pub const fn config(&self) -> &ChainConfig {
        &self.0
    }

    /// Traces an Ethernet frame that arrives on `side`, as the first packet of its flow.
    ///
    /// # Errors
    /// If the frame is too long.
    pub fn trace(&self, side: Side, frame: &[u8]) -> Result<Vec<TraceStep>, FlowError> {
        check_length(frame)?;
        let chain = Chain::new(&self.0, SLOTS).expect("parsing has built the same chain");
        let nothing = Found { entry: None, shard: ShardId(1), access: None };
        let steering = chain.steering(0);
        let records =
            trace_packet(&chain, &steering, Time(0), (side, frame), &mut |_, _| Some(nothing));
        let step = |record: &TraceRecord| TraceStep {
            text: record.to_string(),
            precedes_read: matches!(record, TraceRecord::Steered { .. }),
        };
        Ok(records.iter().map(step).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::config::chain::FunctionName;
    use nearstate_nf_node::frame::FRAME_BYTES;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_nf_node::packet::headers::tcp::flags::SYN;
    use nearstate_store::Endpoint;

    #[test]
    fn spaces_are_ignored_and_impossible_chains_are_refused() {
        let chain: ChainList = " firewall , nat ".parse().unwrap();
        assert_eq!(chain.config().functions, [FunctionName::Firewall, FunctionName::Nat]);
        for (text, said) in [
            ("firewall,nta", "'nta'"),
            ("", "''"),
            ("nat,firewall", "nat stands before firewall"),
            ("nat,nat", "nat stands twice"),
        ] {
            let error = text.parse::<ChainList>().unwrap_err().to_string();
            assert!(error.contains(said), "{text:?}: {error}");
        }
    }

    #[test]
    fn a_first_packet_from_inside_asks_for_state_and_one_from_outside_is_dropped() {
        let chain: ChainList = "firewall,nat".parse().unwrap();
        let trace = |side, frame: Vec<u8>| {
            let steps = chain.trace(side, &frame).unwrap();
            assert_eq!(steps.iter().filter(|step| step.precedes_read).count(), 1, "{steps:?}");
            steps.into_iter().map(|step| step.text).collect::<Vec<_>>().join("\n")
        };
        let server = Endpoint::v4([192, 0, 2, 1], 80);
        let out = PacketBuilder::tcp(Endpoint::v4([10, 0, 0, 1], 4000), server).flags(SYN);
        let told = trace(Side::Inside, out.build());
        assert!(told.contains("commit") && told.contains("leaves    then"), "{told}");
        assert!(!told.contains("memory"), "{told}");
        let strange = PacketBuilder::tcp(server, Endpoint::v4([198, 19, 0, 1], 2000));
        let told = trace(Side::Outside, strange.build());
        assert!(told.contains("drop"), "{told}");
        let too_long = chain.trace(Side::Inside, &[0; FRAME_BYTES + 1]);
        assert!(matches!(too_long, Err(FlowError::FrameTooLong(_))));
    }
}
