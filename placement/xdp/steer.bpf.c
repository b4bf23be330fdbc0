/* Steers packets that enter a router to the node that owns their flow's state.
 *
 * The program redirects only packets that the kernel would forward towards the nodes. All other
 * packets, and those that it cannot parse, go to the kernel. So without this program, or without a
 * map, packets still reach some node, and any node serves them.
 *
 * `steer` is for XDP. `steer_tc` does the same in the kernel's traffic control, where a packet is
 * not copied for the program, and a long frame of many segments stays whole. */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "slot.h"

#define SLOTS_MAX 65536
#define HOSTS_MAX 256
#define UDP_BYTES 8
#define TCP_DATA_OFFSET_AT 12
#define POOL_ADDRESSES_MAX 8192
#define AF_INET 2
#define AF_INET6 10
#define FRAGMENT_OFFSET 0x1fff
/* Bytes that the program reads: Ethernet, IPv6, and TCP up to its data offset. */
#define HEADERS_BYTES (ETH_HLEN + 40 + TCP_DATA_OFFSET_AT + 1)

struct settings {
	struct steering steering;
	/* The half of `owners` that is valid. The other half is being written. */
	__u32 half;
	/* Whether no node has confirmed the map recently. */
	__u32 is_old;
	/* The Ethernet address that all nodes share, if `has_gateway` is set. */
	__u8 gateway[ETH_ALEN];
	__u8 has_gateway;
	__u8 padding;
};

struct host {
	__u32 interface;
	__u8 source[ETH_ALEN];
	__u8 padding[2];
};

enum count { STEERED, STEERED_BY_OLD_MAP, LEFT_TO_KERNEL, COUNTS };

#define MAP(name, kind, entries, key_type, value_type)  \
	struct {                                        \
		__uint(type, kind);                     \
		__uint(max_entries, entries);           \
		__type(key, key_type);                  \
		__type(value, value_type);              \
	} name SEC(".maps")

MAP(current, BPF_MAP_TYPE_ARRAY, 1, __u32, struct settings);
/* Slot -> host, 0 for none. Two halves, see `settings.half`. */
MAP(owners, BPF_MAP_TYPE_ARRAY, 2 * SLOTS_MAX, __u32, __u32);
MAP(hosts, BPF_MAP_TYPE_ARRAY, HOSTS_MAX, __u32, struct host);
MAP(cables, BPF_MAP_TYPE_DEVMAP, HOSTS_MAX, __u32, __u32);
/* Interfaces that lead to nodes. */
MAP(towards, BPF_MAP_TYPE_HASH, HOSTS_MAX, __u32, __u32);
MAP(pool, BPF_MAP_TYPE_HASH, POOL_ADDRESSES_MAX, __u32, struct place);
MAP(counts, BPF_MAP_TYPE_PERCPU_ARRAY, COUNTS, __u32, __u64);

static __always_inline void count(__u32 what)
{
	__u64 *counter = bpf_map_lookup_elem(&counts, &what);

	if (counter)
		*counter += 1;
}

/* IPv6 extension headers and "no next header". The program does not parse what follows them. */
static __always_inline int hides_protocol(__u32 protocol)
{
	return protocol == IPPROTO_HOPOPTS || protocol == IPPROTO_ROUTING ||
	       protocol == IPPROTO_FRAGMENT || protocol == IPPROTO_NONE ||
	       protocol == IPPROTO_DSTOPTS;
}

/* Reads the ports of TCP and UDP, and the identifier of an ICMP echo as both ports, as the nodes
 * do. Other protocols have no ports. */
static __always_inline int read_ports(struct tuple *tuple, void *at, void *end)
{
	__be16 *words = at;

	if (tuple->protocol == IPPROTO_TCP || tuple->protocol == IPPROTO_UDP) {
		if ((void *)(words + 2) > end)
			return -1;
		tuple->source.port = bpf_ntohs(words[0]);
		tuple->destination.port = bpf_ntohs(words[1]);
		return 0;
	}
	if (tuple->protocol == IPPROTO_ICMP || tuple->protocol == IPPROTO_ICMPV6) {
		__u8 kind;

		if ((void *)(words + 3) > end)
			return -1;
		kind = *(__u8 *)at;
		if (kind != 0 && kind != 8 && kind != 128 && kind != 129)
			return -1;
		tuple->source.port = tuple->destination.port = bpf_ntohs(words[2]);
		return 0;
	}
	return hides_protocol(tuple->protocol) ? -1 : 0;
}

static __always_inline int read_v4(struct iphdr *ip, void *end, struct tuple *tuple,
				   struct bpf_fib_lookup *way)
{
	if ((void *)(ip + 1) > end || ip->ihl != 5 || ip->ttl <= 1)
		return -1;
	tuple->protocol = ip->protocol;
	tuple->source.address[2] = tuple->destination.address[2] = bpf_htonl(0xffff);
	tuple->source.address[3] = ip->saddr;
	tuple->destination.address[3] = ip->daddr;
	way->family = AF_INET;
	way->tos = ip->tos;
	way->tot_len = bpf_ntohs(ip->tot_len);
	way->ipv4_src = ip->saddr;
	way->ipv4_dst = ip->daddr;
	/* A later fragment shows no ports. */
	if (ip->frag_off & bpf_htons(FRAGMENT_OFFSET))
		return 0;
	return read_ports(tuple, ip + 1, end);
}

static __always_inline int read_v6(struct ipv6hdr *ip, void *end, struct tuple *tuple,
				   struct bpf_fib_lookup *way)
{
	if ((void *)(ip + 1) > end || ip->hop_limit <= 1)
		return -1;
	tuple->protocol = ip->nexthdr;
	__builtin_memcpy(tuple->source.address, &ip->saddr, 16);
	__builtin_memcpy(tuple->destination.address, &ip->daddr, 16);
	way->family = AF_INET6;
	way->tot_len = bpf_ntohs(ip->payload_len) + sizeof(*ip);
	__builtin_memcpy(way->ipv6_src, &ip->saddr, 16);
	__builtin_memcpy(way->ipv6_dst, &ip->daddr, 16);
	return read_ports(tuple, ip + 1, end);
}

/* Decrements the TTL and updates the checksum, as every router does. */
static __always_inline void age(struct iphdr *ip)
{
	__u32 sum = ip->check;

	sum += bpf_htons(0x0100);
	ip->check = sum + (sum >= 0xffff);
	ip->ttl--;
}

/* A packet, as a program gets it. */
struct packet {
	void *context;
	struct ethhdr *ethernet;
	void *end;
	__u32 interface;
	/* The payload of each segment of a long frame, in bytes. 0 for other frames. */
	__u32 segment_payload;
};

/* Returns the IP length of each segment of a long frame. */
static __always_inline __u16 segment_length(struct packet packet, int is_v4, __u8 protocol)
{
	__u32 ip = is_v4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr), transport = UDP_BYTES;
	__u8 *offset = (__u8 *)(packet.ethernet + 1) + ip + TCP_DATA_OFFSET_AT;

	if (protocol == IPPROTO_TCP && (void *)(offset + 1) <= packet.end)
		transport = (*offset >> 4) * 4;
	return ip + transport + packet.segment_payload;
}

/* Returns the number of the host that gets a packet, or 0 if the packet is left to the kernel.
 * Writes the Ethernet addresses and the IPv4 time to live of a packet that is steered. */
static __always_inline __u32 choose(struct packet packet)
{
	struct ethhdr *ethernet = packet.ethernet;
	void *end = packet.end;
	struct tuple tuple = {};
	struct bpf_fib_lookup way = {};
	struct settings *settings;
	struct place *place = 0;
	struct host *host;
	__u32 zero = 0, *owner, at;
	long found;
	int is_v4;

	if ((void *)(ethernet + 1) > end)
		return 0;
	is_v4 = ethernet->h_proto == bpf_htons(ETH_P_IP);
	if (is_v4) {
		if (read_v4((void *)(ethernet + 1), end, &tuple, &way))
			return 0;
		place = bpf_map_lookup_elem(&pool, &tuple.destination.address[3]);
	} else if (ethernet->h_proto != bpf_htons(ETH_P_IPV6) ||
		   read_v6((void *)(ethernet + 1), end, &tuple, &way)) {
		return 0;
	}

	settings = bpf_map_lookup_elem(&current, &zero);
	if (!settings || !settings->steering.slots)
		return 0;

	/* Asks the kernel whether it would send the packet to a node: the kernel keeps packets for itself
	 * and packets that are too long. The kernel may not have resolved the Ethernet address of the next
	 * hop that it names here, because it spreads its own packets in another way. */
	way.ifindex = packet.interface;
	if (packet.segment_payload)
		way.tot_len = segment_length(packet, is_v4, tuple.protocol);
	found = bpf_fib_lookup(packet.context, &way, sizeof(way), 0);
	if (found == BPF_FIB_LKUP_RET_NO_NEIGH && settings->has_gateway) {
		__builtin_memcpy(way.dmac, settings->gateway, ETH_ALEN);
		found = BPF_FIB_LKUP_RET_SUCCESS;
	}
	if (found != BPF_FIB_LKUP_RET_SUCCESS || !bpf_map_lookup_elem(&towards, &way.ifindex)) {
		count(LEFT_TO_KERNEL);
		return 0;
	}

	at = slot_of(&settings->steering, &tuple, place) + settings->half * SLOTS_MAX;
	owner = bpf_map_lookup_elem(&owners, &at);
	host = owner && *owner ? bpf_map_lookup_elem(&hosts, owner) : 0;
	if (!host) {
		count(LEFT_TO_KERNEL);
		return 0;
	}

	if (is_v4)
		age((struct iphdr *)(ethernet + 1));
	__builtin_memcpy(ethernet->h_dest, way.dmac, ETH_ALEN);
	__builtin_memcpy(ethernet->h_source, host->source, ETH_ALEN);
	count(settings->is_old ? STEERED_BY_OLD_MAP : STEERED);
	return *owner;
}

/* Returns the IPv6 header of a packet, if it has one. */
static __always_inline struct ipv6hdr *header_v6(struct packet packet)
{
	struct ipv6hdr *ip = (void *)(packet.ethernet + 1);

	if ((void *)(ip + 1) > packet.end || packet.ethernet->h_proto != bpf_htons(ETH_P_IPV6))
		return 0;
	return ip;
}

SEC("xdp")
int steer(struct xdp_md *context)
{
	struct packet packet = { context, (void *)(long)context->data,
				 (void *)(long)context->data_end, context->ingress_ifindex, 0 };
	__u32 owner = choose(packet);
	struct ipv6hdr *ip = header_v6(packet);

	if (!owner)
		return XDP_PASS;
	if (ip)
		ip->hop_limit--;
	return bpf_redirect_map(&cables, owner, XDP_PASS);
}

static __always_inline struct packet packet_of(struct __sk_buff *context)
{
	return (struct packet){ context, (void *)(long)context->data,
				(void *)(long)context->data_end, context->ifindex,
				context->gso_size };
}

SEC("classifier")
int steer_tc(struct __sk_buff *context)
{
	struct packet packet = packet_of(context);
	__u32 owner, length = context->len;
	struct ipv6hdr *ip;
	struct host *host;

	if (context->vlan_present)
		return TC_ACT_UNSPEC;
	/* A driver may leave the headers in pages that the program cannot read. */
	if ((void *)packet.ethernet + HEADERS_BYTES > packet.end) {
		bpf_skb_pull_data(context, length < HEADERS_BYTES ? length : HEADERS_BYTES);
		packet = packet_of(context);
	}
	owner = choose(packet);
	host = bpf_map_lookup_elem(&hosts, &owner);
	if (!owner || !host)
		return TC_ACT_UNSPEC;
	ip = header_v6(packet);
	if (ip) {
		/* The kernel may hold a sum of the whole packet, which this call keeps right. */
		__u8 bytes[2] = { ip->nexthdr, ip->hop_limit - 1 };

		bpf_skb_store_bytes(context, ETH_HLEN + __builtin_offsetof(struct ipv6hdr, nexthdr), bytes,
				    sizeof(bytes), BPF_F_RECOMPUTE_CSUM);
	}
	return bpf_redirect(host->interface, 0);
}

/* For interfaces to which a driver sends redirected packets. Several drivers send such packets only
 * if the interface has a program. */
SEC("xdp")
int pass(struct xdp_md *context)
{
	(void)context;
	return XDP_PASS;
}

char licence[] SEC("license") = "Dual MIT/GPL";
