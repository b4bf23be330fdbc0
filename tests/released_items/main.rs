//! Names every public item of release cc20270, so that programs written for it still compile.
//! Compiling this file is the test. Renamed items keep their old name as a hidden alias.
//!
//! `later` names the items that 53fb18f added, and `dd67f521` those of that release.
//! `.ci/public-items` also compares signatures.

#![allow(unused_imports, clippy::module_inception)]

mod commands;
mod dd67f521;
mod json;
mod later;
mod messages;
#[path = "../nodes/process.rs"]
#[allow(dead_code, reason = "these tests need only a part of it")]
mod process;
mod routes;
mod start;
mod store;
mod version;

const _: () = {
    use nearstate::{nf_node, orchestrator, placement, store};
};
const _: () = {
    use nearstate_nf_node::baseline::{Baseline, BaselineConfig, BaselineError};
};
const _: () = {
    use nearstate_nf_node::chain::{Chain, Function};
};
const _: () = {
    use nearstate_nf_node::chain_config::{
        AddressRange, BackendConfig, ChainConfig, ChainConfigError, FirewallConfig, FunctionName,
        LoadBalancerConfig, Nat64Config, NatConfig, Remote, ServiceConfig, ServiceProtocol,
    };
};
const _: () = {
    use nearstate_nf_node::cluster_access::{ClusterAccess, LocalShard, STORE_PATIENCE_MS};
};
const _: () = {
    use nearstate_nf_node::counters::{CounterSnapshot, Counters};
};
const _: () = {
    use nearstate_nf_node::drop_log::{DROPS_KEPT, DropLog, DropNotes, Dropped};
};
const _: () = {
    use nearstate_nf_node::forwarding::{EXCHANGED_MAX, Exchange, Forwarding};
};
const _: () = {
    use nearstate_nf_node::frame::{BURST_MAX, Burst, FRAME_BYTES, Frame, FramePool, FrameTooLong};
};
const _: () = {
    use nearstate_nf_node::maglev::{
        BACKENDS_MAX, Maglev, Share, TABLE_SIZE, TABLE_SIZE_MAX, is_usable_size,
    };
};
const _: () = {
    use nearstate_nf_node::nat64_prefix::{LENGTHS, Nat64Prefix, Nat64PrefixError};
};
const _: () = {
    use nearstate_nf_node::nf::entry_rules::{FunctionRules, counted, without_counts};
};
const _: () = {
    use nearstate_nf_node::nf::entry_words::entry_words;
};
const _: () = {
    use nearstate_nf_node::nf::firewall::{Firewall, Flow, FlowState};
};
const _: () = {
    use nearstate_nf_node::nf::fragments::{
        DatagramName, Decision, Departs, FragmentNames, Joining, LIST_S, LISTED_MAX, LISTS, List,
        Opening, RECORD_V4_S, RECORD_V6_S, Record, decide, list_key, record_key, record_s,
    };
};
const _: () = {
    use nearstate_nf_node::nf::load_balancer::{
        Balancing, Choice, LoadBalancer, LoadBalancerError, Phase, SERVICES_MAX, Service,
    };
};
const _: () = {
    use nearstate_nf_node::nf::mapping_life::{Life, Turn, from_inside, from_outside};
};
const _: () = {
    use nearstate_nf_node::nf::nat44::{
        Inside, Ipv4Inside, Mapping, Nat, Nat44, Remote, UNTRANSLATED_MAX, Way,
    };
};
const _: () = {
    use nearstate_nf_node::nf::nat64::{Ipv6Inside, Nat64};
};
const _: () = {
    use nearstate_nf_node::nf::nat_filter::{Filtering, NatFilter};
};
const _: () = {
    use nearstate_nf_node::nf::pcp::{Ask, Grant, LIFETIME_S_MIN, Moment, PcpConfig, PcpServer};
};
const _: () = {
    use nearstate_nf_node::nf::rules::{
        Action, Prefix, PrefixError, RULE_TEXT_MAX, RULES_MAX, Rule, RuleEnd, RuleError,
        RuleProtocol, RuleSet, RuleSetError,
    };
};
const _: () = {
    use nearstate_nf_node::nf::state_key::{
        KeyKind, NAT_IN_FILL, balance, balance_reply, firewall, fragment, fragment_list,
        nat_filter, nat_in, nat_in_unfilled, nat_out, pcp_clock, words,
    };
};
const _: () = {
    use nearstate_nf_node::nf::tcp_state::{Segment, Step, TcpState, step};
};
const _: () = {
    use nearstate_nf_node::nf::timeouts::{
        ICMP_S_MIN, SEEN_WITHIN_MS_MAX, TCP_ESTABLISHED_S_MIN, TCP_TRANSITORY_S_MIN, Timeouts,
        UDP_S_MIN,
    };
};
const _: () = {
    use nearstate_nf_node::nf::{Changes, NetworkFunction, Packet};
};
const _: () = {
    use nearstate_nf_node::node_config::{
        CAPACITY_MAX, Durability, NAME_BYTES_MAX, NodeConfig, NodeConfigError, PortConfig,
        SHARDS_MAX, Start, TimingConfig, cluster_id,
    };
};
const _: () = {
    use nearstate_nf_node::packet::arp::{ArpMessage, MESSAGE_BYTES, REPLY, REQUEST};
};
const _: () = {
    use nearstate_nf_node::packet::builder::{DESTINATION_MAC, PacketBuilder, SOURCE_MAC};
};
const _: () = {
    use nearstate_nf_node::packet::checksum::{Sum, pseudo_header};
};
const _: () = {
    use nearstate_nf_node::packet::cutter::cut;
};
const _: () = {
    use nearstate_nf_node::packet::ethernet::{
        EthernetFrame, HEADER_BYTES, MacAddress, TAG_BYTES, TYPE_ARP, TYPE_IPV4, TYPE_IPV6,
        TYPE_SERVICE_VLAN, TYPE_VLAN, VLAN_TAGS_MAX, network_header,
    };
};
const _: () = {
    use nearstate_nf_node::packet::fragment::{
        Datagram, Fragment, Piece, UNIT_BYTES, parse_fragment,
    };
};
const _: () = {
    use nearstate_nf_node::packet::icmp::{
        ECHO_REPLY, ECHO_REQUEST, Icmp, IcmpMessage, PARAMETER_PROBLEM, TIME_EXCEEDED, UNREACHABLE,
        is_error,
    };
};
const _: () = {
    use nearstate_nf_node::packet::icmp_message::{HEADER_BYTES, Message};
};
const _: () = {
    use nearstate_nf_node::packet::icmpv6::{
        ECHO_REPLY, ECHO_REQUEST, Icmpv6, Icmpv6Message, PARAMETER_PROBLEM, TIME_EXCEEDED, TOO_BIG,
        UNREACHABLE, is_error,
    };
};
const _: () = {
    use nearstate_nf_node::packet::ipv4::{
        DONT_FRAGMENT, HEADER_BYTES, Ipv4Packet, MORE_FRAGMENTS, OFFSET_MASK, PROTOCOL_ICMP,
        check_options,
    };
};
const _: () = {
    use nearstate_nf_node::packet::ipv6::{
        EXTENSION_HEADERS_MAX, FRAGMENT, FragmentHeader, HEADER_BYTES, Ipv6Packet, PROTOCOL_ICMPV6,
        UpperLayer, fragment_header, skip_extensions,
    };
};
const _: () = {
    use nearstate_nf_node::packet::listener::{GROUPS_MAX, Occasion, is_query, write_report};
};
const _: () = {
    use nearstate_nf_node::packet::neighbour::{
        ADVERTISEMENT, ALL_NODES, FROM_ROUTER, HOP_LIMIT, MESSAGE_BYTES, NeighbourMessage,
        OVERRIDE, SOLICITATION, SOLICITED, group_mac, link_local, solicited_node,
    };
};
const _: () = {
    use nearstate_nf_node::packet::offload::{Segments, end_checksum, end_checksum_if_begun};
};
const _: () = {
    use nearstate_nf_node::packet::parsed::{IpVersion, Parsed, Transport};
};
const _: () = {
    use nearstate_nf_node::packet::pcp::{
        Flaw, MESSAGE_BYTES_MAX, Map, PORT, Question, Reply, VERSION, answer, ask, read,
        write_answer,
    };
};
const _: () = {
    use nearstate_nf_node::packet::plain::{Plain, next_number};
};
const _: () = {
    use nearstate_nf_node::packet::tcp::{
        HEADER_BYTES, PROTOCOL, TcpSegment, check_options, flags_are_legal,
    };
};
const _: () = {
    use nearstate_nf_node::packet::translation::{
        crosses_in_pieces, cut_as, is_needed, translate, translated,
    };
};
const _: () = {
    use nearstate_nf_node::packet::udp::{HEADER_BYTES, PROTOCOL, UdpDatagram};
};
const _: () = {
    use nearstate_nf_node::packet::{
        Fragment, IpVersion, PacketBuilder, Parsed, Transport, Verify, parse, parse_fragment,
        parse_into, parse_with,
    };
};
const _: () = {
    use nearstate_nf_node::pipe::{
        ASK_SHARE, COMMIT_GIVE_UP_NS, COMPLETIONS_AT_ONCE, EARLY_SHARE, FRAGMENT_SHARE, GIVE_UP_NS,
        LEASES_OVER_MAX, LOOKS_MAX, Output, PARKED_MAX, Pipe, PipeSettings, QUICK_TRIES,
        QUICK_TRY_NS, SHARD_SHARE, SHORTCUTS_MAX, SLOW_TRY_NS, STAGES_MAX, SWEEP_NS, Stages,
        SteeredChain, TRANSACTIONS_MAX,
    };
};
const _: () = {
    use nearstate_nf_node::pipe_driver::{
        Announcer, FRAMES_MOVING, IDLE_ROUNDS, PipeHandle, SEND_TRIES, SLEEP_MAX, Wires, spawn,
    };
};
const _: () = {
    use nearstate_nf_node::port::capture::{
        CAPTURED_BYTES_MAX, CaptureError, CaptureReader, CaptureWriter, CapturedPacket, LinkType,
    };
};
const _: () = {
    use nearstate_nf_node::port::interface::{Interface, InterfaceError, MTU_MAX};
};
const _: () = {
    use nearstate_nf_node::port::link::{LinkError, LinkKind, LinkPort};
};
const _: () = {
    use nearstate_nf_node::port::memory::{Keep, MemoryPort, Sent};
};
const _: () = {
    use nearstate_nf_node::port::pcap::{
        CaptureError, CaptureReader, CaptureWriter, CapturedPacket, FLOWS_MAX, LinkType, Outputs,
        PcapPort, SideRule,
    };
};
const _: () = {
    use nearstate_nf_node::port::shm::{
        PushError, SLOT_FRAME_BYTES, SLOTS_DEFAULT, SLOTS_MAX, ShmError, ShmEvent, ShmPeer, ShmPort,
    };
};
const _: () = {
    use nearstate_nf_node::port::Port;
};
const _: () = {
    use nearstate_nf_node::rewrite::{apply, mask_ident};
};
const _: () = {
    use nearstate_nf_node::router::neighbours::{
        ASK_AGAIN_MS, ASKED_MAX, FRESH_MS, NEIGHBOURS_MAX, PROBED_MS, QUESTIONS_MAX, TURN_MS,
        WAITING_EACH_MAX, WAITING_MAX,
    };
};
const _: () = {
    use nearstate_nf_node::router::{Arrival, Output, Router, RouterSettings};
};
const _: () = {
    use nearstate_nf_node::router_config::{
        ADDRESSES_MAX, InterfaceAddress, MTU_MIN, ROUTES_MAX, Route, RouterConfig,
        RouterConfigError, RouterSide,
    };
};
const _: () = {
    use nearstate_nf_node::service::alone::{Alone, start_alone};
};
const _: () = {
    use nearstate_nf_node::service::identity::{
        ClusterShape, Identity, find_shape, identify, look_for_members,
    };
};
const _: () = {
    use nearstate_nf_node::service::life::Life;
};
const _: () = {
    use nearstate_nf_node::service::mark::{MarkError, decode, encode};
};
const _: () = {
    use nearstate_nf_node::service::past::{Past, look_back};
};
const _: () = {
    use nearstate_nf_node::service::stopped::{StoppedError, StoppedNode};
};
const _: () = {
    use nearstate_nf_node::service::store_half::{Answers, StoreHalf, SystemView, system_setup};
};
const _: () = {
    use nearstate_nf_node::service::{NodeError, Ready, Stop, check, run};
};
const _: () = {
    use nearstate_nf_node::shared_settings::SharedSettings;
};
const _: () = {
    use nearstate_nf_node::siphash::{HashKey, siphash};
};
const _: () = {
    use nearstate_nf_node::source_check::{INSIDE_PREFIXES_MAX, SourceCheck};
};
const _: () = {
    use nearstate_nf_node::state_access::{
        Access, Completion, QueueFull, Reach, ReadAnswer, StateAccess, Token,
    };
};
const _: () = {
    use nearstate_nf_node::static_config::{StaticConfig, StaticEnd};
};
const _: () = {
    use nearstate_nf_node::trace::{Departure, Found, TraceRecord, trace_packet};
};
const _: () = {
    use nearstate_nf_node::verdict::Verdict;
};
const _: () = {
    use nearstate_nf_node::{
        Access, Baseline, Burst, Chain, ChainConfig, ChainConfigError, Changes, Completion,
        CounterSnapshot, Counters, DropReason, Event, Frame, FramePool, Function, NetworkFunction,
        Packet, Pipe, PipeSettings, Port, ReadAnswer, Stages, StateAccess, SteeredChain, Token,
        Verdict,
    };
};
const _: () = {
    use nearstate_orchestrator::check::{Violation, check};
};
const _: () = {
    use nearstate_orchestrator::event::Event;
};
const _: () = {
    use nearstate_orchestrator::executor::{Executor, MakeConfig, NodeLife, NodeTemplate};
};
const _: () = {
    use nearstate_orchestrator::inventory::{
        Exit, Inventory, NodeSeen, ProcessState, ReadyNode, Stranger,
    };
};
const _: () = {
    use nearstate_orchestrator::launcher::process::ProcessLauncher;
};
const _: () = {
    use nearstate_orchestrator::launcher::ready_line::{READY_LINE_BYTES_MAX, ReadyScanner};
};
const _: () = {
    use nearstate_orchestrator::launcher::{
        BoxFuture, LaunchError, LaunchSpec, Launched, Launcher, ProcessEvent, ProcessNumber,
    };
};
const _: () = {
    use nearstate_orchestrator::plan::{Plan, PlannedNode, SEEDS_MAX, Start, Wanted};
};
const _: () = {
    use nearstate_orchestrator::planner::{Planned, ReportLine, plan};
};
const _: () = {
    use nearstate_orchestrator::policy::{NODES_MAX, Policy, PolicyError};
};
const _: () = {
    use nearstate_orchestrator::service::{Orchestrator, OrchestratorError, OrchestratorHandle};
};
const _: () = {
    use nearstate_orchestrator::{Event, Orchestrator, OrchestratorHandle, Plan, Policy};
};
const _: () = {
    use nearstate_placement::api::{
        API_VERSION, ForwardedPacket, MemberAge, Request, Response, ShardRole, ShardStatus,
        StatusReport,
    };
};
const _: () = {
    use nearstate_placement::archive::{DecodeError, decode, decode_as, encode, encode_as, limit};
};
const _: () = {
    use nearstate_placement::check::{Violation, assert_step, check_map, check_step};
};
const _: () = {
    use nearstate_placement::difference::{MapDifference, describe};
};
const _: () = {
    use nearstate_placement::flow::{FlowKey, FlowTuple, Side};
};
const _: () = {
    use nearstate_placement::limits::{
        COMMAND_BYTES_MAX, COUNTED_MAX, COUNTERS_MAX, DISTANCES_MAX, DROPS_MAX, END_KEYS_MAX,
        ENDS_MAX, FORWARDED_MAX, GET_KEYS_MAX, HOLDERS_MAX, JOINS_KEPT_MAX, MAP_BYTES_MAX,
        MAP_WAIT_MS_MAX, MEMBERS_MAX, MESSAGE_BYTES_MAX, MOVES_MAX, NAME_BYTES_MAX, PORT_BYTES_MAX,
        PORTS_MAX, REPLICAS_MAX, RETIRED_KEPT_MAX, SCAN_CELLS_MAX, SCAN_ENTRIES_MAX, SETTINGS_MAX,
        SHARDS_MAX, SLOTS_MAX, SNAPSHOT_BYTES_MAX, TEXT_BYTES_MAX, TRACE_FRAME_BYTES_MAX,
        TRACE_LINES_MAX,
    };
};
const _: () = {
    use nearstate_placement::map::{
        Map, Member, MemberState, ShardPlacement, validate_member, validate_name, validate_ports,
    };
};
const _: () = {
    use nearstate_placement::membership::{MemberChange, Membership, Thresholds};
};
const _: () = {
    use nearstate_placement::mover::{AskSystem, SlotMover, drive, mover_turn};
};
const _: () = {
    use nearstate_placement::moves::{MovePhase, SlotMove};
};
const _: () = {
    use nearstate_placement::planner::{MapPlan, PlanPolicy, ReportLine, ShardFact, plan};
};
const _: () = {
    use nearstate_placement::reconcile::{
        GroupAction, GroupStatus, HANDOVER_SILENCE_MS_MAX, OWNER_LAG_MAX, VOTER_LAG_MAX, Waiting,
        may_act, next_action,
    };
};
const _: () = {
    use nearstate_placement::service::{
        BoxFuture, ClusterControl, ControlError, PlannerLoop, ServiceConfig, Wake, group_turn, run,
    };
};
const _: () = {
    use nearstate_placement::static_map::{
        STATIC_MAPPINGS_MAX, StaticMap, StaticMapError, StaticMapping,
    };
};
const _: () = {
    use nearstate_placement::steer::{Affinity, SLOTS_MAX, Steering, steer_hash};
};
const _: () = {
    use nearstate_placement::steering_table::SteeringTable;
};
const _: () = {
    use nearstate_placement::store_api::{
        Counts, DroppedPacket, FlowEnd, HeldEntry, HeldPool, HeldPools, HeldTimer, Leaving,
        PortHolder, PortUse, ScanPiece, StateHash, StoreRequest, StoreResponse, StoreStat,
        TableStat,
    };
};
const _: () = {
    use nearstate_placement::system::{
        Publish, SystemCommand, SystemMachine, SystemRefusal, SystemReply,
    };
};
const _: () = {
    use nearstate_placement::{
        Affinity, FlowKey, FlowTuple, Map, Member, MemberState, MovePhase, ShardPlacement, Side,
        SlotMove, StaticMap, StaticMapping, Steering, SteeringTable, steer_hash,
    };
};
const _: () = {
    use nearstate_sim::client::{CLUSTER, Client, Habits, Place, Replica, WINDOW_KEYS, key_at};
};
const _: () = {
    use nearstate_sim::dice::{Dice, mix};
};
const _: () = {
    use nearstate_sim::evidence::{
        Action, Contents, History, KeyNumber, Kind, OpId, POOL, PORT_AT, ReadRecord, Record,
        Recorder, RecordingMachine, Release, SHARDS, SLOTS, Scribe, Seen, TTL_S, Violation, Voters,
        WORDS, Way, check, check_releases, give_back, payload_name, port_of, shard_of, value_of,
        writer_of,
    };
};
const _: () = {
    use nearstate_sim::replica::{Memory, ReplicaError, held, replace, replica, watch_leader};
};
const _: () = {
    use nearstate_sim::{
        Aim, Counts, Kind, Options, Outcome, Profile, Recording, Traffic, here, simulate,
    };
};
