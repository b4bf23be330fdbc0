//! The items of the node.

const _: () = {
    use nearstate_nf_node::{
        baseline, chain, chain_config, cluster_access, commit_times, config, counters, drop_log,
        forwarding, frame, maglev, nat64_prefix, nf, node_config, packet, pipe, pipe_driver, port,
        rewrite, router, router_config, service, shared_settings, siphash, source_check, state,
        state_access, static_config, tail, trace, verdict,
    };
};
const _: () = {
    use nearstate_nf_node::chain::live_pools;
};
const _: () = {
    use nearstate_nf_node::chain::live_pools::{LivePoolsError, SettingsInForce};
};
const _: () = {
    use nearstate_nf_node::chain_config::BLOCKS_UNSET;
};
const _: () = {
    use nearstate_nf_node::commit_times::{BOUNDS_NS, CommitTimes, Cumulative, add};
};
const _: () = {
    use nearstate_nf_node::config::{
        address_plan, address_range, chain, changes, cluster_document, founding_defaults,
        host_names, node, pipes, remote, router, settings_change, shared_settings, static_mapping,
        text, warnings,
    };
};
const _: () = {
    use nearstate_nf_node::config::address_plan::{
        AddressPlan, AddressPlanError, LaterRow, NAT_POOL, NAT64_POOL,
    };
};
const _: () = {
    use nearstate_nf_node::config::address_range::AddressRange;
};
const _: () = {
    use nearstate_nf_node::config::chain::{
        AddressRange, BLOCKS_UNSET, BackendConfig, ChainConfig, ChainConfigError, FirewallConfig,
        FunctionName, LoadBalancerConfig, Nat64Config, NatConfig, Remote, ServiceConfig,
        ServiceProtocol,
    };
};
const _: () = {
    use nearstate_nf_node::config::changes::{changed_keys, is_of_cluster};
};
const _: () = {
    use nearstate_nf_node::config::cluster_document::ClusterDocument;
};
const _: () = {
    use nearstate_nf_node::config::founding_defaults::FoundingDefaults;
};
const _: () = {
    use nearstate_nf_node::config::host_names::{HostName, HostNames, NoHostName};
};
const _: () = {
    use nearstate_nf_node::config::node::{
        CAPACITY_MAX, Durability, NAME_BYTES_MAX, NodeConfig, NodeConfigError, PortConfig,
        SHARDS_MAX, Start, TimingConfig, cluster_id,
    };
};
const _: () = {
    use nearstate_nf_node::config::pipes::{PIPES_MAX, Pipes, StoreThreads};
};
const _: () = {
    use nearstate_nf_node::config::remote::{RemoteConfig, RemoteTransport};
};
const _: () = {
    use nearstate_nf_node::config::router::{
        ADDRESSES_MAX, InterfaceAddress, MTU_MIN, ROUTES_MAX, Route, RouterConfig,
        RouterConfigError, RouterSide,
    };
};
const _: () = {
    use nearstate_nf_node::config::settings_change::{
        FixedKeys, effects, keeps_decisions, number_parts,
    };
};
const _: () = {
    use nearstate_nf_node::config::shared_settings::{JoiningLevel, SharedSettings};
};
const _: () = {
    use nearstate_nf_node::config::static_mapping::{StaticConfig, StaticEnd};
};
const _: () = {
    use nearstate_nf_node::config::text::{
        CHAIN_TABLES, NODE_TABLES, Table, TextError, decode, line_of, read,
    };
};
const _: () = {
    use nearstate_nf_node::config::warnings::of;
};
const _: () = {
    use nearstate_nf_node::counters::Event;
};
const _: () = {
    use nearstate_nf_node::nf::{
        entry_rules, entry_words, firewall, fragments, hairpin, load_balancer, maglev, mapping,
        mapping_life, nat_filter, nat44, nat64, pcp, rules, settings_marker, source_check,
        state_key, tcp_state, timeouts,
    };
};
const _: () = {
    use nearstate_nf_node::nf::fragments::{DATAGRAMS_MAX, Reuse, SECOND_LISTS, second_list_key};
};
const _: () = {
    use nearstate_nf_node::nf::hairpin::{Hairpin, PORT_MIN};
};
const _: () = {
    use nearstate_nf_node::nf::maglev::{
        BACKENDS_MAX, Maglev, Share, TABLE_SIZE, TABLE_SIZE_MAX, is_usable_size,
    };
};
const _: () = {
    use nearstate_nf_node::nf::mapping::{Grant, Mapping, Remote};
};
const _: () = {
    use nearstate_nf_node::nf::nat44::by_address;
};
const _: () = {
    use nearstate_nf_node::nf::nat44::by_address::{ADDRESSES_TRIED, Candidate};
};
const _: () = {
    use nearstate_nf_node::nf::settings_marker::{decode, encode};
};
const _: () = {
    use nearstate_nf_node::nf::source_check::{INSIDE_PREFIXES_MAX, SourceCheck};
};
const _: () = {
    use nearstate_nf_node::nf::state_key::{end_words, hairpin_in, hairpin_out, settings};
};
const _: () = {
    use nearstate_nf_node::nf::timeouts::{DNS_PORT, DNS_S_MIN, LifetimeError};
};
const _: () = {
    use nearstate_nf_node::packet::{
        arp, builder, checksum, crc32c, cutter, ethernet, fragment, icmp, icmp_message, icmpv6,
        ipv4, ipv6, listener, mss, multicast_listener, nat64_prefix, neighbour, offload, parsed,
        pcp, plain, prefix, rewrite, tcp, translation, udp,
    };
};
const _: () = {
    use nearstate_nf_node::packet::crc32c::crc32c;
};
const _: () = {
    use nearstate_nf_node::packet::listener::ReportReason;
};
const _: () = {
    use nearstate_nf_node::packet::mss::clamp;
};
const _: () = {
    use nearstate_nf_node::packet::multicast_listener::{
        GROUPS_MAX, Occasion, ReportReason, is_query, write_report,
    };
};
const _: () = {
    use nearstate_nf_node::packet::nat64_prefix::{LENGTHS, Nat64Prefix, Nat64PrefixError};
};
const _: () = {
    use nearstate_nf_node::packet::offload::{complete_checksum, complete_partial_checksum};
};
const _: () = {
    use nearstate_nf_node::packet::pcp::{
        ErrorCode, Request, build_request, respond, write_response,
    };
};
const _: () = {
    use nearstate_nf_node::packet::prefix::{Prefix, PrefixError};
};
const _: () = {
    use nearstate_nf_node::packet::rewrite::{apply, mask_ident};
};
const _: () = {
    use nearstate_nf_node::packet::tcp::{Segment, flags};
};
const _: () = {
    use nearstate_nf_node::packet::tcp::flags::{ACK, CWR, ECE, FIN, PSH, RST, SYN, URG};
};
const _: () = {
    use nearstate_nf_node::packet::translation::refuses_piece;
};
const _: () = {
    use nearstate_nf_node::pipe::{
        CACHED_FLOWS_MAX, ChainUpdates, EARLY_CHECKS_MAX, PCP_REQUEST_SHARE, driver, drop_log,
        flow_cache_bytes, siblings,
    };
};
const _: () = {
    use nearstate_nf_node::pipe::driver::{
        Announcer, FRAMES_MOVING, IDLE_ROUNDS, PipeHandle, SEND_TRIES, SLEEP_MAX, Wires, spawn,
        spawn_sibling,
    };
};
const _: () = {
    use nearstate_nf_node::pipe::drop_log::{DROPS_KEPT, DropLog, DropNotes, Dropped};
};
const _: () = {
    use nearstate_nf_node::pipe::siblings::Sibling;
};
const _: () = {
    use nearstate_nf_node::pipe_driver::spawn_sibling;
};
const _: () = {
    use nearstate_nf_node::port::{
        NewQueues, capture, capture_output, capture_port, interface, link, memory, pcap, shm,
    };
};
const _: () = {
    use nearstate_nf_node::port::capture::{ETHERNET_FRAME_BYTES, Restored, Restoring};
};
const _: () = {
    use nearstate_nf_node::port::capture_output::CaptureFile;
};
const _: () = {
    use nearstate_nf_node::port::capture_port::{
        CaptureError, CaptureReader, CaptureWriter, CapturedPacket, FLOWS_MAX, LinkType, Outputs,
        PcapPort, SideRule,
    };
};
const _: () = {
    use nearstate_nf_node::port::shm::path_of_pipe;
};
const _: () = {
    use nearstate_nf_node::router::{ChainAddresses, neighbours};
};
const _: () = {
    use nearstate_nf_node::router::neighbours::{
        ATTEMPTS_MAX, REACHABLE_MS, REQUESTS_MAX, RETRY_MS,
    };
};
const _: () = {
    use nearstate_nf_node::service::{
        Reload, alone, check_names, dry_run, file_keeper, identity, join, life, look_up,
        map_keeper, mark, past, run_reloading, standalone, stopped, store_half, witness_records,
    };
};
const _: () = {
    use nearstate_nf_node::service::dry_run::{
        DRY_RUN_BYTE, answer, question, read_answer, read_question,
    };
};
const _: () = {
    use nearstate_nf_node::service::file_keeper::FileKeeper;
};
const _: () = {
    use nearstate_nf_node::service::identity::find_cluster;
};
const _: () = {
    use nearstate_nf_node::service::join::{
        before_join, cluster_mark, identify, identity_file, previous_process,
    };
};
const _: () = {
    use nearstate_nf_node::service::join::before_join::BeforeJoinServer;
};
const _: () = {
    use nearstate_nf_node::service::join::cluster_mark::{MarkError, decode, encode};
};
const _: () = {
    use nearstate_nf_node::service::join::identify::{
        ClusterShape, Identity, find_cluster, identify,
    };
};
const _: () = {
    use nearstate_nf_node::service::join::identity_file::Life;
};
const _: () = {
    use nearstate_nf_node::service::join::previous_process::{
        Past, PreviousLife, check_previous_life, look_back,
    };
};
const _: () = {
    use nearstate_nf_node::service::map_keeper::MapKeeper;
};
const _: () = {
    use nearstate_nf_node::service::past::{PreviousLife, check_previous_life};
};
const _: () = {
    use nearstate_nf_node::service::standalone::{Alone, start_alone};
};
const _: () = {
    use nearstate_nf_node::service::store_half::{LiveSettings, first_stages, system_replica};
};
const _: () = {
    use nearstate_nf_node::service::witness_records::{
        Answer, FILE_STATE_BYTE, FileState, Process, ShardState, WitnessRecords,
    };
};
const _: () = {
    use nearstate_nf_node::shared_settings::JoiningLevel;
};
const _: () = {
    use nearstate_nf_node::state::{baseline, cluster, forwarding, remote_choice, slot_arrivals};
};
const _: () = {
    use nearstate_nf_node::state::baseline::{Baseline, BaselineConfig, BaselineError};
};
const _: () = {
    use nearstate_nf_node::state::cluster::{ClusterAccess, LocalShard, STORE_PATIENCE_MS};
};
const _: () = {
    use nearstate_nf_node::state::forwarding::{EXCHANGED_MAX, Exchange, Forwarding};
};
const _: () = {
    use nearstate_nf_node::state::remote_choice::{LOST_NS, RemoteChoice, RemoteDelays, Way};
};
const _: () = {
    use nearstate_nf_node::state::slot_arrivals::SlotArrivals;
};
const _: () = {
    use nearstate_nf_node::tail::{HEADROOM_BYTES, TAIL_BYTES, TAILS_MAX, Tail, TailSize, Tails};
};
const _: () = {
    use nearstate_nf_node::trace::{ChainTracer, DryRun, TraceRouter, TraceStore};
};
const _: () = {
    use nearstate_nf_node::verdict::DropReason;
};
