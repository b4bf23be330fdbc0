//! The items of the node.

const _: () = {
    use nearstate_nf_node::{
        LimitUnit, MeterReading, extension, kernel_path, nat_records, streams,
    };
};
const _: () = {
    use nearstate_nf_node::config::{
        LocalNetwork, api, dead_rules, edge, files, guards, nat_records, tenant, variables,
    };
};
const _: () = {
    use nearstate_nf_node::config::api::{ApiConfig, ApiTls};
};
const _: () = {
    use nearstate_nf_node::config::chain::{
        BalancingMethod, CheckConfig, CheckKind, Extensions, ProbeBytes, SetConfig, SetContent,
        Statuses, UplinkConfig, WhenAllDown, ZoneConfig, ZoneSide,
    };
};
const _: () = {
    use nearstate_nf_node::config::dead_rules::warnings;
};
const _: () = {
    use nearstate_nf_node::config::edge::{
        EDGE, EdgeFile, EdgePeer, EdgeSettings, OwnSide, TransportConfig, VpnConfig, is_unreadable,
        plan_of,
    };
};
const _: () = {
    use nearstate_nf_node::config::files::{
        Digest, FILE_BYTES_MAX, FileContent, SettingsFile, digests_in, raw_byte, with_digests,
    };
};
const _: () = {
    use nearstate_nf_node::config::guards::{
        HalfOpenConfig, LimitAction, LimitConfig, LimitScope, TcpWindowConfig,
    };
};
const _: () = {
    use nearstate_nf_node::config::nat_records::{
        CollectorConfig, ExportFormat, ExportTransport, NatRecordsConfig,
    };
};
const _: () = {
    use nearstate_nf_node::config::router::{
        ATTACHMENTS_MAX, Advertisements, BfdConfig, BgpConfig, BgpPeer, GATEWAYS_MAX,
        StaticNeighbour,
    };
};
const _: () = {
    use nearstate_nf_node::config::static_mapping::StaticPorts;
};
const _: () = {
    use nearstate_nf_node::config::tenant::{
        AccessList, DEFAULT_TENANT, Grant, NatRow, Policer, Quota, Roster, TENANT_BYTES_MAX,
        TENANTS_MAX, Tenant, TenantError, TenantFile, TenantRecord, TenantVersion,
    };
};
const _: () = {
    use nearstate_nf_node::config::variables::{from_environment, warning};
};
const _: () = {
    use nearstate_nf_node::counters::ExtraEvent;
};
const _: () = {
    use nearstate_nf_node::extension::{
        COMMITS_MAX, COUNTS_MAX, CachedPacket, Call, Counter, Definition, FUNCTIONS_MAX, Fate,
        Halt, LOADS_MAX, Local, Loss, NOTES_MAX, Note, OWN_KINDS, PacketFunction, READS_MAX,
        Reason, Refused, RegisterError, SettingsError, Setup, State, StateClass, Term, TestCluster,
        Waiting, definitions, reason_named, register, short_label,
    };
};
const _: () = {
    use nearstate_nf_node::frame::{LINKS_MAX, LinkNumber};
};
const _: () = {
    use nearstate_nf_node::kernel_path::{Doubt, OffReason, StandIn};
};
const _: () = {
    use nearstate_nf_node::nat_records::{
        CLOCK_ERROR_MS, Holding, HoldingKind, Judgement, NatQuestion, PERIOD_MS_MAX, PortQuery,
        Tenure, Testimony, Verdict, is_record_line, record_alone,
    };
};
const _: () = {
    use nearstate_nf_node::nf::topology;
};
const _: () = {
    use nearstate_nf_node::nf::rules::FullRule;
};
const _: () = {
    use nearstate_nf_node::nf::state_key::{
        SOURCE_OF_CLIENT, SOURCE_PORT, source_of_client, source_port,
    };
};
const _: () = {
    use nearstate_nf_node::nf::topology::Topology;
};
const _: () = {
    use nearstate_nf_node::packet::headers;
};
const _: () = {
    use nearstate_nf_node::packet::headers::{
        arp, ethernet, icmp, icmp_message, icmpv6, ipv4, ipv6, multicast_listener, neighbour, pcp,
        tcp, udp,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::arp::{ArpMessage, MESSAGE_BYTES, REPLY, REQUEST};
};
const _: () = {
    use nearstate_nf_node::packet::headers::ethernet::{
        EthernetFrame, HEADER_BYTES, MacAddress, TAG_BYTES, TYPE_ARP, TYPE_IPV4, TYPE_IPV6,
        TYPE_SERVICE_VLAN, TYPE_VLAN, VLAN_TAGS_MAX, network_header,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::icmp::{
        ECHO_REPLY, ECHO_REQUEST, Icmp, IcmpMessage, PARAMETER_PROBLEM, TIME_EXCEEDED, UNREACHABLE,
        is_error,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::icmp_message::{HEADER_BYTES, Message};
};
const _: () = {
    use nearstate_nf_node::packet::headers::icmpv6::{
        ECHO_REPLY, ECHO_REQUEST, Icmpv6, Icmpv6Message, PARAMETER_PROBLEM, TIME_EXCEEDED, TOO_BIG,
        UNREACHABLE, is_error,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::ipv4::{
        DONT_FRAGMENT, HEADER_BYTES, Ipv4Packet, MORE_FRAGMENTS, OFFSET_MASK, PROTOCOL_ICMP,
        check_options,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::ipv6::{
        EXTENSION_HEADERS_MAX, FRAGMENT, FragmentHeader, HEADER_BYTES, Ipv6Packet, PROTOCOL_ICMPV6,
        UpperLayer, fragment_header, skip_extensions,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::multicast_listener::{
        GROUPS_MAX, ReportReason, is_query, write_report,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::neighbour::{
        ADVERTISEMENT, ALL_NODES, FROM_ROUTER, HOP_LIMIT, MESSAGE_BYTES, NeighbourMessage,
        OVERRIDE, SOLICITATION, SOLICITED, group_mac, link_local, solicited_node,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::pcp::{
        ErrorCode, MESSAGE_BYTES_MAX, Map, PORT, Reply, Request, VERSION, build_request, read,
        respond, write_response,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::tcp::{
        HEADER_BYTES, PROTOCOL, Segment, TcpSegment, check_options, flags, flags_are_legal,
    };
};
const _: () = {
    use nearstate_nf_node::packet::headers::tcp::flags::{ACK, CWR, ECE, FIN, PSH, RST, SYN, URG};
};
const _: () = {
    use nearstate_nf_node::packet::headers::udp::{HEADER_BYTES, PROTOCOL, UdpDatagram};
};
const _: () = {
    use nearstate_nf_node::port::{LinkStatus, PortLink, intake};
};
const _: () = {
    use nearstate_nf_node::port::intake::PacketSockets;
};
const _: () = {
    use nearstate_nf_node::service::{
        ChainSteering, Decision, DecisionAction, DecisionOrder, DetourQuestion, DetourReport,
        DetourState, FeedbackAnswer, FeedbackMode, FeedbackQuestion, FeedbackRefusal, FileMessage,
        FilePart, NodeSteering, PartialFile, Party, REPORTS_MAX, ServiceReport, ShardDetours,
        TenantAnswer, TenantAtNode, TenantChange, TenantOutcome, TenantQuestion, TenantsAtNode,
        UnusableSettings, edge_state, kernel_flow, live, placement, routing_state, signatures_of,
        start_anew,
    };
};
const _: () = {
    use nearstate_nf_node::service::edge_state::{
        EdgeAtNode, EdgeQuestion, PAGE_ROWS, PathReport, SessionReport, TableReport, is_established,
    };
};
const _: () = {
    use nearstate_nf_node::service::join::map_keeper;
};
const _: () = {
    use nearstate_nf_node::service::join::map_keeper::MapKeeper;
};
const _: () = {
    use nearstate_nf_node::service::kernel_flow::{KernelAnswer, KernelLine, KernelQuestion};
};
const _: () = {
    use nearstate_nf_node::service::live::{
        AlertRecord, AlertsPiece, BackendId, Census, Connections, CounterFilter, CounterKey,
        CounterValue, DropRecord, DropsPiece, Filter, FilterError, Finding, Findings, FlowEnds,
        FlowRecord, FlowsPiece, LIST_MAX, LiveAnswer, LiveQuestion, MappingEnds, MappingFilter,
        NodeFunctions, Outage, PacketWay, PipeLoad, ProbeFailure, ReplicaObstacle, ServedBy,
        Signatures, SkippedSignature, TOP_MAX, TopHost, Verdicts, WayCounts,
    };
};
const _: () = {
    use nearstate_nf_node::service::placement::{
        GROWTH_TIMEOUT, PlacementAnswer, PlacementQuestion, SCAN_TIMEOUT, ShardCounts,
        WINDOW_MS_MAX,
    };
};
const _: () = {
    use nearstate_nf_node::service::routing_state::{
        AttachmentRow, BgpState, Destination, NeighbourRow, PeerRow, ROWS_MAX, RouteRow,
        RoutingQuestion, RoutingState,
    };
};
const _: () = {
    use nearstate_nf_node::service::store_half::replica_of_system;
};
const _: () = {
    use nearstate_nf_node::streams::{
        Arrival, Direction, Header, Interest, Packet, Reading, Reassembler, Ruling,
        STATE_BYTES_MAX, StoredState, Stream, StreamReader,
    };
};
