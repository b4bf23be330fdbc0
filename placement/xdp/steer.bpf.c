/* Steers packets that enter a router to the node that owns their flow's state.
 *
 * The program redirects only packets that the kernel would forward towards the nodes. All other
 * packets, and those that it cannot parse, go to the kernel. So without this program, or without a
 * map, packets still reach some node, and any node serves them.
 *
 * `steer` is for XDP. `steer_tc` does the same in the kernel's traffic control, where a packet is
 * not copied for the program, and a long frame of many segments stays whole.
 *
 * After a change, run packaging/build-bpf. src/steerer/program.rs fills the maps. */
#include <asm/byteorder.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>

#include "slot.h"

#define SECTION(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))

/* The loader creates a map for each of these in the section `maps`. This form needs no BTF. */
struct map {
	__u32 type, key_size, value_size, entries, flags;
};

#define MAP(name, kind, entries, value) \
	struct map name SECTION("maps") = { kind, sizeof(__u32), sizeof(value), entries, 0 }

/* A program calls a helper by its number. See bpf-helpers(7). */
#define HELPER(result, name, ...) \
	static result (*const bpf_##name)(__VA_ARGS__) = (void *)BPF_FUNC_##name

HELPER(void *, map_lookup_elem, struct map *map, const void *key);
HELPER(long, fib_lookup, void *context, struct bpf_fib_lookup *way, int size, __u32 flags);
HELPER(long, redirect, __u32 interface, __u64 flags);
HELPER(long, redirect_map, struct map *map, __u64 key, __u64 flags);
HELPER(long, skb_pull_data, struct __sk_buff *packet, __u32 length);
HELPER(long, skb_store_bytes, struct __sk_buff *packet, __u32 offset, const void *from,
       __u32 length, __u64 flags);

INLINE void *element(struct map *map, __u32 key)
{
	return bpf_map_lookup_elem(map, &key);
}

#define big16(number) __constant_cpu_to_be16(number)
#define big32(number) __constant_cpu_to_be32(number)
#define of_big16(word) __builtin_bswap16(word)

#define SLOTS_MAX 65536
#define HOSTS_MAX 256
#define UDP_BYTES 8
#define TCP_DATA_OFFSET_AT 12
#define RANGES_BITS 16
#define RANGES_MAX (1 << RANGES_BITS)
#define ROLES_MAX 65536
#define AF_INET 2
#define AF_INET6 10
#define FRAGMENT_OFFSET 0x1fff
/* Bytes that the program reads: Ethernet, IPv6, and TCP up to its data offset. */
#define HEADERS_BYTES (ETH_HLEN + 40 + TCP_DATA_OFFSET_AT + 1)

struct settings {
	struct steering steering;
	/* The valid halves of `owners`, and of `ranges` and `roles`. */
	__u32 owners_half, ranges_half;
	/* Numbers of ranges for all protocols, and of those for one protocol, which follow them. */
	__u32 common_ranges, forwards;
	/* Whether no node has confirmed the map recently. */
	__u32 is_old;
	/* The Ethernet address that all nodes share, if `has_gateway` is set. */
	__u8 gateway[ETH_ALEN];
	__u8 has_gateway;
	/* Whether the valid half of `roles` has entries. */
	__u8 has_roles;
};

/* An endpoint with a role. An address of source NAT has port 0 and protocol 0. */
struct role_key {
	struct end end;
	__u8 protocol, role, half, zero;
};

struct host {
	__u32 interface;
	__u8 source[ETH_ALEN];
	__u8 padding[2];
};

enum count { STEERED, STEERED_BY_OLD_MAP, LEFT_TO_KERNEL, COUNTS };

/* The steerer writes the unused halves of `versions`, `owners`, `ranges` and `roles`. Then it
 * changes `current`, the index of the valid settings. */
MAP(current, BPF_MAP_TYPE_ARRAY, 1, __u32);
MAP(versions, BPF_MAP_TYPE_ARRAY, 2, struct settings);
/* Slot -> host, 0 for none. */
MAP(owners, BPF_MAP_TYPE_ARRAY, 2 * SLOTS_MAX, __u32);
/* Sorted by their first keys. */
MAP(ranges, BPF_MAP_TYPE_ARRAY, 2 * RANGES_MAX, struct range);
struct map roles SECTION("maps") = { BPF_MAP_TYPE_HASH, sizeof(struct role_key), 1, 2 * ROLES_MAX,
				     BPF_F_NO_PREALLOC };
MAP(hosts, BPF_MAP_TYPE_ARRAY, HOSTS_MAX, struct host);
MAP(cables, BPF_MAP_TYPE_DEVMAP, HOSTS_MAX, __u32);
/* Interfaces that lead to nodes. */
MAP(towards, BPF_MAP_TYPE_HASH, HOSTS_MAX, __u32);
MAP(counts, BPF_MAP_TYPE_PERCPU_ARRAY, COUNTS, __u64);

INLINE void count(__u32 what)
{
	__u64 *counter = element(&counts, what);

	if (counter)
		*counter += 1;
}

/* IPv6 extension headers and "no next header". The program does not parse what follows them. */
INLINE int hides_protocol(__u32 protocol)
{
	return protocol == IPPROTO_HOPOPTS || protocol == IPPROTO_ROUTING ||
	       protocol == IPPROTO_FRAGMENT || protocol == IPPROTO_NONE ||
	       protocol == IPPROTO_DSTOPTS;
}

/* Reads the ports of TCP and UDP, and the identifier of an ICMP echo as both ports, as the nodes
 * do. Other protocols have no ports. */
INLINE int read_ports(struct tuple *tuple, void *at, void *end)
{
	__be16 *words = at;

	if (tuple->protocol == IPPROTO_TCP || tuple->protocol == IPPROTO_UDP) {
		if ((void *)(words + 2) > end)
			return -1;
		tuple->source.port = of_big16(words[0]);
		tuple->destination.port = of_big16(words[1]);
		return 0;
	}
	if (tuple->protocol == IPPROTO_ICMP || tuple->protocol == IPPROTO_ICMPV6) {
		__u8 kind;

		if ((void *)(words + 3) > end)
			return -1;
		kind = *(__u8 *)at;
		if (kind != 0 && kind != 8 && kind != 128 && kind != 129)
			return -1;
		tuple->source.port = tuple->destination.port = of_big16(words[2]);
		return 0;
	}
	return hides_protocol(tuple->protocol) ? -1 : 0;
}

INLINE int read_v4(struct iphdr *ip, void *end, struct tuple *tuple,
		   struct bpf_fib_lookup *way)
{
	if ((void *)(ip + 1) > end || ip->ihl != 5 || ip->ttl <= 1)
		return -1;
	tuple->protocol = ip->protocol;
	tuple->source.address[2] = tuple->destination.address[2] = big32(0xffff);
	tuple->source.address[3] = ip->saddr;
	tuple->destination.address[3] = ip->daddr;
	way->family = AF_INET;
	way->tos = ip->tos;
	way->tot_len = of_big16(ip->tot_len);
	way->ipv4_src = ip->saddr;
	way->ipv4_dst = ip->daddr;
	/* A later fragment shows no ports. */
	if (ip->frag_off & big16(FRAGMENT_OFFSET))
		return 0;
	return read_ports(tuple, ip + 1, end);
}

INLINE int read_v6(struct ipv6hdr *ip, void *end, struct tuple *tuple,
		   struct bpf_fib_lookup *way)
{
	if ((void *)(ip + 1) > end || ip->hop_limit <= 1)
		return -1;
	tuple->protocol = ip->nexthdr;
	__builtin_memcpy(tuple->source.address, &ip->saddr, 16);
	__builtin_memcpy(tuple->destination.address, &ip->daddr, 16);
	way->family = AF_INET6;
	way->tot_len = of_big16(ip->payload_len) + sizeof(*ip);
	__builtin_memcpy(way->ipv6_src, &ip->saddr, 16);
	__builtin_memcpy(way->ipv6_dst, &ip->daddr, 16);
	return read_ports(tuple, ip + 1, end);
}

INLINE int read_packet(struct ethhdr *ethernet, void *end, struct tuple *tuple,
		       struct bpf_fib_lookup *way)
{
	if ((void *)(ethernet + 1) > end)
		return -1;
	if (ethernet->h_proto == big16(ETH_P_IP))
		return read_v4((void *)(ethernet + 1), end, tuple, way);
	if (ethernet->h_proto == big16(ETH_P_IPV6))
		return read_v6((void *)(ethernet + 1), end, tuple, way);
	return -1;
}

/* Returns the valid settings, or null before the steerer has written any. */
INLINE struct settings *current_settings(void)
{
	__u32 *index = element(&current, 0);
	struct settings *settings = index ? element(&versions, *index) : 0;

	return settings && settings->steering.slots ? settings : 0;
}

/* Returns the range that contains a key, among `count` ranges from the index `at` on. */
INLINE struct range *find_range(__u32 at, __u32 count, __u64 key)
{
	struct range *range;

	if (!count)
		return 0;
#pragma clang loop unroll(disable)
	for (int step = 0; step < RANGES_BITS && count > 1; step++) {
		__u32 half = count / 2;

		range = element(&ranges, at + half);
		if (!range)
			return 0;
		if (range->first <= key)
			at += half;
		count -= half;
	}
	range = element(&ranges, at);
	if (!range || range->first > key || key > (range->first >> 16 << 16 | range->last_port))
		return 0;
	return range;
}

INLINE int has_role(const struct settings *settings, enum role role, __u32 protocol,
		    const struct end *end)
{
	struct role_key key = { *end, protocol, role, settings->ranges_half, 0 };

	if (role == SOURCE)
		key.end.port = key.protocol = 0;
	return bpf_map_lookup_elem(&roles, &key) != 0;
}

/* Returns the slot of a packet that belongs to the load balancer, or else SLOTS_MAX. Answers to
 * clients inside turn round in a node, and never come from outside. */
INLINE __u32 slot_at_balancer(const struct settings *settings, const struct tuple *tuple)
{
	const struct steering *steering = &settings->steering;
	const struct end *to = &tuple->destination;
	__u32 protocol = tuple->protocol;

	if (!settings->has_roles || !to->port || (protocol != IPPROTO_TCP && protocol != IPPROTO_UDP))
		return SLOTS_MAX;
	if (!has_role(settings, SERVICE, protocol, to)) {
		if (steering->side == OUTSIDE)
			return SLOTS_MAX;
		if (has_role(settings, SOURCE, protocol, to))
			return to->port & (steering->slots - 1);
		if (!has_role(settings, BACKEND, protocol, &tuple->source))
			return SLOTS_MAX;
	}
	return slot_of_outer_end(steering, tuple);
}

INLINE __u32 slot_of_packet(const struct settings *settings, const struct tuple *tuple)
{
	__u32 first = settings->ranges_half * RANGES_MAX, common = settings->common_ranges;
	const struct end *to = &tuple->destination;
	__u32 balanced = slot_at_balancer(settings, tuple);
	struct range *range = 0;

	if (balanced < SLOTS_MAX)
		return balanced;
	if (needs_range(&settings->steering, tuple)) {
		range = find_range(first + common, settings->forwards, range_key(tuple->protocol, to));
		if (!range)
			range = find_range(first, common, range_key(0, to));
	}
	return slot_of(&settings->steering, tuple, range);
}

/* Decrements the TTL and updates the checksum, as every router does. */
INLINE void age(struct iphdr *ip)
{
	__u32 sum = ip->check;

	sum += big16(0x0100);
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
INLINE __u16 segment_length(struct packet packet, int is_v4, __u8 protocol)
{
	__u32 ip = is_v4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr), transport = UDP_BYTES;
	__u8 *offset = (__u8 *)(packet.ethernet + 1) + ip + TCP_DATA_OFFSET_AT;

	if (protocol == IPPROTO_TCP && (void *)(offset + 1) <= packet.end)
		transport = (*offset >> 4) * 4;
	return ip + transport + packet.segment_payload;
}

/* Returns the number of the host that gets a packet, or 0 if the packet is left to the kernel.
 * Writes the Ethernet addresses and the IPv4 time to live of a packet that is steered. */
INLINE __u32 choose(struct packet packet)
{
	struct ethhdr *ethernet = packet.ethernet;
	void *end = packet.end;
	struct tuple tuple = {};
	struct bpf_fib_lookup way = {};
	struct settings *settings;
	struct host *host;
	__u32 *owner, number;
	long found;
	int is_v4;

	if (read_packet(ethernet, end, &tuple, &way))
		return 0;
	is_v4 = ethernet->h_proto == big16(ETH_P_IP);
	settings = current_settings();
	if (!settings)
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
	if (found != BPF_FIB_LKUP_RET_SUCCESS || !element(&towards, way.ifindex)) {
		count(LEFT_TO_KERNEL);
		return 0;
	}

	owner = element(&owners, settings->owners_half * SLOTS_MAX + slot_of_packet(settings, &tuple));
	number = owner ? *owner : 0;
	host = number ? element(&hosts, number) : 0;
	if (!host) {
		count(LEFT_TO_KERNEL);
		return 0;
	}

	if (is_v4)
		age((struct iphdr *)(ethernet + 1));
	__builtin_memcpy(ethernet->h_dest, way.dmac, ETH_ALEN);
	__builtin_memcpy(ethernet->h_source, host->source, ETH_ALEN);
	count(settings->is_old ? STEERED_BY_OLD_MAP : STEERED);
	return number;
}

/* Returns the IPv6 header of a packet, if it has one. */
INLINE struct ipv6hdr *header_v6(struct packet packet)
{
	struct ipv6hdr *ip = (void *)(packet.ethernet + 1);

	if ((void *)(ip + 1) > packet.end || packet.ethernet->h_proto != big16(ETH_P_IPV6))
		return 0;
	return ip;
}

SECTION("xdp")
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

INLINE struct packet packet_of(struct __sk_buff *context)
{
	return (struct packet){ context, (void *)(long)context->data,
				(void *)(long)context->data_end, context->ifindex,
				context->gso_size };
}

SECTION("classifier")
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
	host = element(&hosts, owner);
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
SECTION("xdp")
int pass(struct xdp_md *context)
{
	(void)context;
	return XDP_PASS;
}

/* Returns the slot of a packet plus one, or 0 if the program cannot tell it. Only tests load this
 * entry, to compare slots with those of the nodes. */
SECTION("xdp")
int slot(struct xdp_md *context)
{
	struct settings *settings = current_settings();
	struct tuple tuple = {};
	struct bpf_fib_lookup way = {};

	if (!settings ||
	    read_packet((void *)(long)context->data, (void *)(long)context->data_end, &tuple, &way))
		return 0;
	return slot_of_packet(settings, &tuple) + 1;
}

char licence[] SECTION("license") = "Dual MIT/GPL";
