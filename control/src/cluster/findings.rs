//! Finds the faults in the status of a cluster, and puts them into words. Pure.

use super::status::{ClusterStatus, LaggingReplica, MemberStatus, OtherCluster, SilentNextHop};
use crate::finding::{Finding, Subject};
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::ShardId;
use nearstate_text::{counted, grouped};
use std::collections::BTreeSet;

/// Use of a table or a pool above which it counts as nearly full, as in the alert rules.
pub const NEARLY_FULL_PERCENT: u64 = 85;

/// Time for which a lost member without a replacement is shown.
pub const GONE_SHOWN_MS: u64 = 600_000;

impl ClusterStatus {
    /// Returns all faults, the most urgent first. Empty if all is well.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let of_cluster = [
            self.other_cluster.as_ref().map(other_cluster),
            self.lost_majorities(),
            self.missing_owners(),
            self.full_tables(),
            self.services_down(),
            self.backends_down(),
            self.failing_feeds(),
            self.skipped_verdicts(),
            self.split_links(),
            self.split_vlans(),
            self.unserved_tenants(),
            self.changing_voters(),
            self.awaited_voters(),
        ];
        let of_reserves = [self.missing_replicas(), self.lagging_replicas(), self.key_change()];
        let mut all: Vec<Finding> = of_cluster.into_iter().flatten().collect();
        let is_hidden = self.attracts_no_packets();
        all.extend(self.members.iter().flat_map(|it| it.findings(is_hidden)));
        all.extend(of_reserves.into_iter().flatten());
        all.extend(self.shortages.iter().cloned());
        all.extend(self.placement_warnings().iter().map(|words| {
            let (summary, advice) =
                words.split_at(words.find(". ").map_or(words.len(), |at| at + 1));
            Finding::warning(Subject::Placement, summary.to_owned(), advice.trim_start())
        }));
        all.sort_by_key(|finding| finding.severity);
        all
    }

    /// Whether no node announces a route, although the cluster is to serve.
    fn attracts_no_packets(&self) -> bool {
        let mut answering = self.members.iter().filter(|it| it.report().is_some());
        answering.all(|it| it.counter("bgp_announces_nothing") > 0 && it.counter("silent") == 0)
    }

    fn lost_majorities(&self) -> Option<Finding> {
        let lost = self.without_majority();
        let meaning = match lost.first()? {
            &ShardId::SYSTEM => {
                "member states are the last known ones, and no node can join, be given up or be \
                 replaced"
            }
            _ => "packets that change their state are dropped after a timeout",
        };
        Some(Finding::critical(
            Subject::Majority,
            format!("No majority of {} answers: {meaning}.", names(&lost)),
            "Resume nodes that are paused, and restart the others; with durability \"disk\" they \
             come back with their state. If their state is lost for good, `nearstate forget` \
             continues with the remaining replicas.",
        ))
    }

    fn missing_owners(&self) -> Option<Finding> {
        let lost = self.without_majority();
        let shards = self.map.shards.iter().map(|placement| placement.shard);
        let shards: Vec<_> =
            shards.filter(|shard| self.owned(*shard).is_none() && !lost.contains(shard)).collect();
        (!shards.is_empty()).then(|| {
            Finding::critical(
                Subject::Owners,
                format!("No node owns {}.", names(&shards)),
                "Packets wait while the replicas elect an owner. If that takes more than a few \
                 seconds, check the network between the nodes, and whether their hosts are \
                 overloaded.",
            )
        })
    }

    fn where_backends_are(&self) -> String {
        let counters = self.reports().flat_map(|(_, report)| &report.counters);
        let tenants = counters.filter_map(|(name, _)| name.strip_prefix("backends_of:"));
        match Vec::from_iter(tenants.collect::<BTreeSet<_>>()).join(", ") {
            names if names.is_empty() => "`nearstate backends` has the reasons.".to_owned(),
            names => format!("`nearstate backends` has the reasons, with `--tenant` for {names}."),
        }
    }

    fn services_down(&self) -> Option<Finding> {
        let counters = self.reports().flat_map(|(_, report)| &report.counters);
        let down = counters.filter_map(|(name, _)| name.strip_prefix("service_down:"));
        let down = Vec::from_iter(down.collect::<BTreeSet<_>>()).join(", ");
        (!down.is_empty()).then(|| {
            Finding::critical(
                Subject::Services,
                format!("All backends of {down} are down or have the weight 0."),
                self.where_backends_are(),
            )
        })
    }

    /// Lists what follows this prefix in the counters of any node.
    fn named_after(&self, prefix: &str) -> Option<String> {
        let counters = self.reports().flat_map(|(_, report)| &report.counters);
        let names = BTreeSet::from_iter(counters.filter_map(|(name, _)| name.strip_prefix(prefix)));
        (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
    }

    fn skipped_verdicts(&self) -> Option<Finding> {
        Some(Finding::warning(
            Subject::Policy,
            format!(
                "ips skips rules that drop or pass, for {}.",
                self.named_after("verdicts_skipped:")?
            ),
            "So the policy is not the written one. Correct or remove the rules that `nearstate \
             config diff FILE` or `tenant apply --dry-run FILE` names, \
             and set `unsupported = \"refuse\"`.",
        ))
    }

    /// A single node with a silent port either yields and reports that, or is the last one there.
    fn split_links(&self) -> Option<Finding> {
        let counters = self.reports().flat_map(|(_, report)| &report.counters);
        let mut seen = BTreeSet::new();
        let silent = counters.filter_map(|(name, _)| name.strip_prefix("port_silent:"));
        let split = Vec::from_iter(BTreeSet::from_iter(silent.filter(|it| !seen.insert(*it))));
        (!split.is_empty()).then(|| {
            Finding::warning(
                Subject::Links,
                format!("Several nodes do not reach each other on {}.", split.join(", ")),
                "Hosts there may be cut off, and the nodes cannot tell which port is blocked. \
                 Check their ports of the switch. Meanwhile, `nearstate drain NODE --withdraw` \
                 takes a node with such a port out.",
            )
        })
    }

    fn split_vlans(&self) -> Option<Finding> {
        Some(Finding::warning(
            Subject::Tenants,
            format!("Several nodes are active on a VLAN of {}.", self.named_after("vlan_split:")?),
            "Hosts there may be cut off. Check that each node's port of the switch carries that \
             VLAN; `nearstate neighbours --tenant NAME` shows the roles. Meanwhile, `nearstate \
             drain NODE --withdraw` takes a node with such a port out.",
        ))
    }

    fn unserved_tenants(&self) -> Option<Finding> {
        let names = self.named_after("tenant_unserved:")?;
        Some(Finding::warning(
            Subject::Tenants,
            format!("A node does not serve all of the newest file of {names}."),
            "`nearstate tenant show NAME` has the reason.",
        ))
    }

    fn failing_feeds(&self) -> Option<Finding> {
        self.named_after("feed_fails:").map(|failing| {
            Finding::warning(
                Subject::Feeds,
                format!("Lookups or downloads fail for {failing}."),
                "Any earlier answers stay in use. `nearstate backends` and `nearstate sets list` \
                 have the reasons.",
            )
        })
    }

    fn backends_down(&self) -> Option<Finding> {
        let down = self.members.iter().map(|it| it.counter("backends_down")).max()?;
        (down > 0).then(|| {
            Finding::warning(
                Subject::Services,
                format!("Health checks fail at {}.", counted(down as usize, "backend")),
                self.where_backends_are(),
            )
        })
    }

    fn changing_voters(&self) -> Option<Finding> {
        let shards = self.between_voters();
        (!shards.is_empty()).then(|| {
            Finding::warning(
                Subject::Voters,
                format!("The voters of {} are changing, and one is silent.", names(&shards)),
                "Restart no node until that is over.",
            )
        })
    }

    fn awaited_voters(&self) -> Option<Finding> {
        let shards = self.awaiting_voters();
        (!shards.is_empty()).then(|| {
            Finding::warning(
                Subject::Voters,
                format!("A node that has joined does not vote in {} yet.", names(&shards)),
                "Restart no node until it has copied their state.",
            )
        })
    }

    fn full_tables(&self) -> Option<Finding> {
        let owned = self.map.shards.iter().filter_map(|placement| self.owned(placement.shard));
        let tables = owned.map(|(_, table)| table).filter(|table| table.capacity > 0);
        let fullest = tables.max_by_key(|table| table.entries * 100 / table.capacity)?;
        let percent = fullest.entries * 100 / fullest.capacity;
        let finding = if percent < 100 { Finding::warning } else { Finding::critical };
        (percent > NEARLY_FULL_PERCENT).then(|| {
            finding(
                Subject::Room,
                format!("The table of {} is {percent} % full.", fullest.shard),
                "A full table refuses new flows. `nearstate capacity` makes the tables larger.",
            )
        })
    }

    fn missing_replicas(&self) -> Option<Finding> {
        let lost = self.without_majority();
        let mut short = self.short_of_replicas();
        short.retain(|shard| !lost.contains(shard));
        let wanted = counted(self.map.replicas_wanted.into(), "replica");
        (!short.is_empty()).then(|| {
            Finding::warning(
                Subject::Replicas,
                format!("Fewer than {wanted} of {} answer.", names(&short)),
                "The loss of another node may be one too many. Start the missing nodes, or ask \
                 for fewer replicas with `nearstate replicas`.",
            )
        })
    }

    fn lagging_replicas(&self) -> Option<Finding> {
        let words = |LaggingReplica { shard, node, entries }| {
            let by = entries.map_or(String::new(), |it| format!(" by {} entries", grouped(it)));
            format!("{} in {shard}{by}", self.map.label(node))
        };
        let words = self.behind().into_iter().map(words).collect::<Vec<_>>().join(", ");
        (!words.is_empty()).then(|| {
            Finding::warning(
                Subject::Lag,
                format!("Replicas that are behind: {words}."),
                "Until they have caught up, their shards may not survive the loss of another node.",
            )
        })
    }

    fn key_change(&self) -> Option<Finding> {
        let nodes = self.members.iter().filter(|it| it.counter("key_change_unfinished") > 0);
        let nodes = nodes.map(|it| it.member.label()).collect::<Vec<_>>().join(", ");
        (!nodes.is_empty()).then(|| {
            Finding::warning(
                Subject::Key,
                format!(
                    "A change of the key is unfinished, and the old key is still valid at {nodes}."
                ),
                "`nearstate key show FILE` names the next step.",
            )
        })
    }
}

impl MemberStatus {
    /// Whether operators still care for the member: it is live, or the latest node of its name and
    /// recently gone.
    #[must_use]
    pub fn is_shown(&self, map: &Map) -> bool {
        let Member { id, name, state, .. } = &self.member;
        let is_replaced = || map.members.iter().any(|other| other.name == *name && other.id > *id);
        let is_recent = || self.age.is_none_or(|age| age.for_ms < GONE_SHOWN_MS);
        state.is_live() || (!is_replaced() && is_recent())
    }

    /// The value of a counter, or 0 if the member has not reported it.
    #[must_use]
    pub fn counter(&self, name: &str) -> u64 {
        let mut counters = self.report().into_iter().flat_map(|report| &report.counters);
        counters.find(|(counter, _)| counter == name).map_or(0, |(_, count)| *count)
    }

    /// The faults that the member reports of itself, as short notes for a list of members.
    #[must_use]
    pub fn fault_notes(&self) -> Vec<String> {
        self.faults().into_iter().map(|fault| fault.note()).collect()
    }

    fn dead_uplinks(&self) -> String {
        let names = self.report().into_iter().flat_map(|it| &it.counters);
        Vec::from_iter(names.filter_map(|(name, _)| name.strip_prefix("uplink_down:"))).join(", ")
    }

    fn faults(&self) -> Vec<NodeFault> {
        let hops = self.report().map(SilentNextHop::all_in).unwrap_or_default();
        let down = self.counter("interfaces_down");
        let sessions = self.counter("bgp_sessions_down");
        let of_edge = self.counter("edge_sessions_down");
        let is_disk_full = self.counter("disk_became_full") > self.counter("disk_healed");
        let is_suspected = self.member.state == MemberState::Suspected;
        let stall = match (self.has_stalled_pipes(), is_suspected) {
            (true, true) => Some(NodeFault::Avoided),
            (true, false) => Some(NodeFault::Stalled),
            (false, true) if self.counter("avoids_traffic") > 0 => Some(NodeFault::Recovering),
            (false, _) => None,
        };
        let all = [
            stall,
            (self.counter("silent") > 0).then_some(NodeFault::Silent),
            self.has_outdated_files().then_some(NodeFault::OutdatedFiles),
            self.has_unsaved_settings().then_some(NodeFault::UnsavedSettings),
            (self.counter("settings_unusable") > 0).then_some(NodeFault::UnusableSettings),
            (self.counter("host_forwards") > 0).then_some(NodeFault::Bypassed),
            is_disk_full.then_some(NodeFault::DiskFull),
            (self.counter("nat_records_failing") > 0).then_some(NodeFault::RecordsFail),
            (self.counter("nat_records_lost") > 0).then_some(NodeFault::RecordsLost),
            (self.counter("nat_clock_differs") > 0).then_some(NodeFault::ClockDiffers),
            (self.counter("nat_exports_failing") > 0).then_some(NodeFault::ExportFails),
            (self.counter("alert_file_failing") > 0).then_some(NodeFault::AlertFileFails),
            (self.counter("probes_failing") > 0).then_some(NodeFault::ProbesFail),
            (down > 0).then_some(NodeFault::InterfacesDown(down)),
            (!hops.is_empty()).then_some(NodeFault::SilentNextHops(hops)),
            (self.counter("bgp_announces_nothing") > 0).then_some(NodeFault::AnnouncesNothing),
            (self.counter("attachments_misplaced") > 0).then_some(NodeFault::Misplaced),
            (self.counter("ports_blocked") > 0).then_some(NodeFault::PortBlocked),
            (self.counter("address_flaps") > 0).then_some(NodeFault::Flapping),
            (self.counter("uplinks_down") > 0).then(|| NodeFault::UplinkDown(self.dead_uplinks())),
            (sessions > 0).then_some(NodeFault::SessionsDown(sessions)),
            (of_edge > 0).then_some(NodeFault::EdgeSessionsDown(of_edge)),
            (self.counter("edge_tables_full") > 0).then_some(NodeFault::EdgeTablesFull),
            (self.counter("edge_problems") > 0).then_some(NodeFault::EdgeProblems),
            (self.counter("edge_unreadable") > 0).then_some(NodeFault::EdgeUnreadable),
        ];
        all.into_iter().flatten().collect()
    }

    /// `is_hidden` tells that no other node announces a route either.
    fn findings(&self, is_hidden: bool) -> Vec<Finding> {
        let node = self.member.label();
        let subject = Subject::Node(self.member.id);
        let faults = self.faults();
        if let Some(Err(error)) = &self.answer {
            let advice = format!("Start it again if it has ended, or end it if it hangs. {error}.");
            return vec![Finding::warning(subject, format!("{node} does not answer."), advice)];
        }
        if faults.is_empty() && self.member.state == MemberState::Suspected {
            let advice = "It gets no packets and owns no shard until they hear it again. Check \
                          the network between the nodes.";
            return vec![Finding::warning(subject, format!("Other nodes suspect {node}."), advice)];
        }
        let finding = |fault: &NodeFault| {
            use NodeFault::{AnnouncesNothing, Bypassed, Stalled, UnusableSettings};
            let is_lossy = matches!(fault, Stalled | UnusableSettings | Bypassed)
                || is_hidden && matches!(fault, AnnouncesNothing);
            let finding = if is_lossy { Finding::critical } else { Finding::warning };
            finding(subject, format!("{node}: {}.", fault.what()), fault.advice())
        };
        faults.iter().map(finding).collect()
    }
}

/// A fault that a node reports of itself.
enum NodeFault {
    /// A pipe has stalled, and still gets packets.
    Stalled,
    /// A pipe has stalled, and steerers avoid the node.
    Avoided,
    /// Steerers still avoid the node after a stall.
    Recovering,
    OutdatedFiles,
    UnsavedSettings,
    UnusableSettings,
    Bypassed,
    DiskFull,
    RecordsFail,
    RecordsLost,
    ClockDiffers,
    ExportFails,
    AlertFileFails,
    ProbesFail,
    InterfacesDown(u64),
    SilentNextHops(Vec<SilentNextHop>),
    Misplaced,
    PortBlocked,
    Flapping,
    Silent,
    UplinkDown(String),
    AnnouncesNothing,
    SessionsDown(u64),
    EdgeSessionsDown(u64),
    EdgeTablesFull,
    EdgeProblems,
    EdgeUnreadable,
}

impl NodeFault {
    fn what(&self) -> String {
        match self {
            Self::Stalled => "a packet thread has stalled, and its packets are lost".to_owned(),
            Self::Avoided => "a packet thread has stalled, so traffic is steered away".to_owned(),
            Self::Recovering => "its packet threads run again".to_owned(),
            Self::OutdatedFiles => "its files are an older copy of its state".to_owned(),
            Self::UnsavedSettings => "it cannot save the settings".to_owned(),
            Self::UnusableSettings => "it cannot use the newest settings".to_owned(),
            Self::Bypassed => "its host forwards packets past the firewall".to_owned(),
            Self::DiskFull => "its disk is full".to_owned(),
            Self::RecordsFail => "it cannot write its NAT records".to_owned(),
            Self::RecordsLost => "it has lost NAT records within the last hour".to_owned(),
            Self::ClockDiffers => "its clock differs, so its NAT records do not count".to_owned(),
            Self::ExportFails => "its NAT records do not reach a collector".to_owned(),
            Self::AlertFileFails => "it cannot write its file of alerts".to_owned(),
            Self::ProbesFail => "its health checks fail at backends that get flows".to_owned(),
            Self::InterfacesDown(1) => "one of its interfaces is down".to_owned(),
            Self::InterfacesDown(_) => "its interfaces are down".to_owned(),
            Self::AnnouncesNothing => "it announces no routes by BGP".to_owned(),
            Self::Misplaced => "its attachments do not fit the zones or the uplinks".to_owned(),
            Self::PortBlocked => "one of its links is up, but passes no frames".to_owned(),
            Self::Flapping => "it keeps taking the shared Ethernet address over".to_owned(),
            Self::Silent => "it is silent, and forwards nothing".to_owned(),
            Self::UplinkDown(names) => format!("an uplink is down: {names}"),
            Self::SessionsDown(peers) => format!("it has no BGP session with {peers} of its peers"),
            Self::EdgeSessionsDown(peers) => {
                format!("the edge has no BGP session with {peers} of its peers")
            }
            Self::EdgeTablesFull => "a routing table of the edge has run out of room".to_owned(),
            Self::EdgeProblems => "it cannot do all of its part in the edge".to_owned(),
            Self::EdgeUnreadable => "it cannot read the file of the edge".to_owned(),
            Self::SilentNextHops(hops) => {
                let hops =
                    hops.iter().map(|hop| format!("next hop {} ({})", hop.address, hop.side));
                format!("no answer from {}", hops.collect::<Vec<_>>().join(", "))
            }
        }
    }

    const fn advice(&self) -> &'static str {
        match self {
            Self::Stalled => "Restart it.",
            Self::Avoided => "Restart it if that lasts.",
            Self::Recovering => "Traffic returns if they keep running.",
            Self::OutdatedFiles => {
                "It takes no part, and joins as a new member once other nodes own every shard."
            }
            Self::UnsavedSettings
            | Self::RecordsLost
            | Self::ExportFails
            | Self::AlertFileFails => "See its log.",
            Self::RecordsFail => "See its log. A restart loses the records that wait in memory.",
            Self::ClockDiffers => "Synchronize the clocks of the hosts.",
            Self::UnusableSettings => "See its log; correct them, or run `nearstate config undo`.",
            Self::Bypassed => "Give it CAP_NET_ADMIN, or switch forwarding off as its log says.",
            Self::DiskFull => "Make room; `nearstate store stat` shows the disks.",
            Self::ProbesFail => "Run `nearstate backends` for the reason, or with `--tenant`.",
            Self::InterfacesDown(_) => {
                "Steer no packets to it; run `ip -brief link` on its host for details."
            }
            Self::AnnouncesNothing | Self::SessionsDown(_) => "Run `nearstate bgp` for the reason.",
            Self::EdgeSessionsDown(_) => "Run `nearstate edge sessions` for the reason.",
            Self::EdgeTablesFull | Self::EdgeProblems => "Run `nearstate edge tables` for details.",
            Self::EdgeUnreadable => "Give it the program of the other nodes.",
            Self::Misplaced => "Its log names them.",
            Self::PortBlocked => "Its log names the attachment. Check that port of the switch.",
            Self::Flapping => "Check the switch and the load, or raise `router.poll-ms`.",
            Self::Silent => "Run `nearstate take-over` on the old gateway.",
            Self::UplinkDown(_) => {
                "If `nearstate routes` shows its gateway as up, none of its `probes` answers."
            }
            Self::SilentNextHops(_) => "Check the gateways of its routes, and the links to them.",
        }
    }

    fn note(&self) -> String {
        if matches!(self, Self::SilentNextHops(_)) {
            return self.what();
        }
        let (first, rest) = self.advice().trim_end_matches('.').split_at(1);
        format!("{}: {}{rest}", self.what(), first.to_lowercase())
    }
}

fn other_cluster(other: &OtherCluster) -> Finding {
    let members = other.members.iter().map(|it| format!("{} at {}", it.name, it.address));
    let members = members.collect::<Vec<_>>().join(", ");
    let (which, remedy) = if other.serves {
        ("this one has stopped serving", "Stop all nodes of this one and start them again")
    } else {
        ("only this one serves", "Stop all nodes of the other one and start them again")
    };
    Finding::critical(
        Subject::OtherCluster,
        format!("Another cluster of this name is running: {members}."),
        format!("Both use the same addresses, so {which}. {remedy}: they will join."),
    )
}

fn names(shards: &[ShardId]) -> String {
    shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Severity::{self, Critical, Warning};
    use nearstate_placement::ShardPlacement;
    use nearstate_placement::messages::api::{ShardRole, ShardStatus, StatusReport};
    use nearstate_store::{Epoch, LogIndex, NodeId, Term};

    type Answers = Vec<Result<StatusReport, String>>;

    fn found(change: impl FnOnce(&mut Answers)) -> Vec<(Severity, String)> {
        status(change).findings().into_iter().map(|it| (it.severity, it.summary)).collect()
    }

    /// The status of three nodes with one shard, which n1 owns, after a change of their answers.
    fn status(change: impl FnOnce(&mut Answers)) -> ClusterStatus {
        let ids = [1, 2, 3].map(NodeId);
        let member = |id: NodeId| Member {
            id,
            name: format!("n{}", id.0),
            address: ([127, 0, 0, 1], 7001).into(),
            ports: vec!["eth0".to_owned()],
            state: MemberState::Alive,
        };
        let shard = ShardId::SYSTEM;
        let map = Map {
            replicas_wanted: 3,
            shards: vec![ShardPlacement {
                shard,
                replicas: ids.into(),
                preferred: ids[0],
                owner: None,
            }],
            members: ids.map(member).into(),
            ..Map::unformed()
        };
        let replica = |node| ShardStatus {
            shard,
            role: if node == ids[0] { ShardRole::Owner } else { ShardRole::Follower },
            term: Term(1),
            leader: None,
            applied: LogIndex(1),
            last_log: LogIndex(1),
            lease_left_ms: 0,
            entries: 85,
            capacity: 100,
            voters: ids.into(),
            changing: false,
            lag: Vec::new(),
        };
        let report = |node| StatusReport {
            node,
            name: String::new(),
            incarnation: 1,
            uptime_ms: 1,
            map_epoch: Epoch(1),
            shards: vec![replica(node)],
            counters: Vec::new(),
            members: Vec::new(),
        };
        let mut answers = ids.map(report).map(Ok).into();
        change(&mut answers);
        ClusterStatus::new(map, answers)
    }

    #[test]
    fn faults_are_found_and_the_most_urgent_come_first() {
        let said = |severity, words: &str| (severity, words.to_owned());
        let silent = || Err("no answer".to_owned());
        assert_eq!(found(|_| {}), []);
        assert_eq!(
            found(|all| all[0] = silent()),
            [
                said(Critical, "No node owns shard-0."),
                said(Warning, "n1 (id 1) does not answer."),
                said(Warning, "Fewer than 3 replicas of shard-0 answer."),
            ]
        );
        let lost = found(|all| all[..2].fill(silent()));
        assert!(lost.len() == 3 && lost[0].1.starts_with("No majority of shard-0"), "{lost:?}");
        for (entries, severity) in [(86, Warning), (100, Critical)] {
            let full = found(|all| all[0].as_mut().unwrap().shards[0].entries = entries);
            assert_eq!(full, [(severity, format!("The table of shard-0 is {entries} % full."))]);
        }
        let counter = ("interfaces_down".to_owned(), 1);
        let down = found(|all| all[1].as_mut().unwrap().counters.push(counter));
        assert_eq!(down, [said(Warning, "n2 (id 2): one of its interfaces is down.")]);
    }

    #[test]
    fn a_cluster_in_which_no_node_announces_a_route_is_critical() {
        let worst = |nodes: usize, names: &[&str]| {
            let counters = Vec::from_iter(names.iter().map(|it| (it.to_string(), 1)));
            let set = |it: &mut Result<StatusReport, String>| {
                it.as_mut().unwrap().counters.clone_from(&counters);
            };
            found(|all| all[..nodes].iter_mut().for_each(set))[0].0
        };
        assert_eq!([2, 3].map(|it| worst(it, &["bgp_announces_nothing"])), [Warning, Critical]);
        assert_eq!(worst(3, &["bgp_announces_nothing", "silent"]), Warning);
        assert_eq!(worst(1, &["address_flaps"]), Warning);
    }

    #[test]
    fn a_shard_that_replaces_a_silent_voter_is_short_of_replicas() {
        let all = found(|answers| {
            let replica = &mut answers[0].as_mut().unwrap().shards[0];
            (replica.changing, replica.term) = (true, Term(9));
            replica.voters.push(NodeId(4));
        });
        let summaries = Vec::from_iter(all.iter().map(|(_, summary)| summary.as_str()));
        assert!(
            summaries[0].contains("are changing") && summaries[1].starts_with("Fewer"),
            "{all:?}"
        );
    }

    #[test]
    fn a_cluster_is_not_healthy_until_a_restarted_node_votes() {
        // The earlier process of n3 has left the voters, or is still among them.
        for voters in [&[1, 2][..], &[1, 2, 9]] {
            let mut status = status(|answers| {
                for report in answers.iter_mut().flatten() {
                    report.shards[0].voters = voters.iter().copied().map(NodeId).collect();
                }
            });
            assert!(!status.is_healthy());
            assert!(status.findings()[0].summary.contains("does not vote in shard-0 yet"));
            // Without a third node, waiting would not help.
            status.members.pop();
            status.map.members.pop();
            assert!(status.is_healthy());
        }
    }

    #[test]
    fn a_silent_port_counts_only_if_several_nodes_have_it() {
        let silent_at = |nodes: usize| {
            found(|answers| {
                for report in answers.iter_mut().flatten().take(nodes) {
                    report.counters.push(("port_silent:inside".into(), 1));
                }
            })
        };
        assert_eq!(silent_at(1), []);
        assert!(silent_at(2)[0].1.contains("do not reach each other on inside"));
    }

    #[test]
    fn services_settings_disks_and_hosts_of_nodes_count() {
        for (counter, severity, words) in [
            ("service_down:tcp 203.0.113.80:80", Critical, "backends of tcp 203.0.113.80:80 are"),
            ("backends_down", Warning, "fail at 1 backend."),
            ("verdicts_skipped:shop", Warning, "drop or pass, for shop."),
            ("feed_fails:@bad", Warning, "fail for @bad."),
            ("probes_failing", Warning, "backends that get flows"),
            ("vlan_split:shop", Warning, "active on a VLAN of shop."),
            ("tenant_unserved:shop", Warning, "newest file of shop."),
            ("nat_records_failing", Warning, "cannot write its NAT records"),
            ("nat_records_lost", Warning, "has lost NAT records"),
            ("nat_clock_differs", Warning, "clock differs"),
            ("nat_exports_failing", Warning, "reach a collector"),
            ("alert_file_failing", Warning, "file of alerts"),
            ("settings_unusable", Critical, "cannot use"),
            ("host_forwards", Critical, "past the firewall"),
            ("disk_became_full", Warning, "disk is full"),
        ] {
            let all =
                found(|answers| answers[1].as_mut().unwrap().counters.push((counter.into(), 1)));
            assert!(all.len() == 1 && all[0].0 == severity && all[0].1.contains(words), "{all:?}");
        }
    }
}
