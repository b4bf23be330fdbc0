/* The kernel path: forwards packets of known flows at the ingress of a node's interfaces (tcx).
 *
 * The program is one more reader of the node's tables. It creates no state and drops nothing. It
 * gives each frame that it doubts to a pipe, unchanged.
 *
 * packet-path/src/kernel_path has the other half: `memory.rs` and `line.rs` write the structures below,
 * and `twin.rs` takes the same decisions in Rust. `packaging/build-bpf` makes the object.
 *
 * Loads are ordered only by the compiler, and words are little-endian. So the node uses the program
 * only on x86-64. All offsets in packets are constants, so newer kernels accept the program even
 * without CAP_PERFMON. */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <linux/pkt_cls.h>

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))
#define READ(place) (*(const volatile typeof(place) *)&(place))
#define WRITE(place, value) (*(volatile typeof(place) *)&(place) = (value))
#define AT(type, base, offset) (*(type *)((__u8 *)(base) + (offset)))
#define BIG16(value) __builtin_bswap16(value)
#define BIG32(value) __builtin_bswap32(value)

static void *(*const map_lookup_elem)(void *, const void *) = (void *)BPF_FUNC_map_lookup_elem;
static __u64 (*const ktime_get_boot_ns)(void) = (void *)BPF_FUNC_ktime_get_boot_ns;
static __u32 (*const get_smp_processor_id)(void) = (void *)BPF_FUNC_get_smp_processor_id;
static long (*const redirect)(__u32, __u64) = (void *)BPF_FUNC_redirect;
static long (*const skb_pull_data)(struct __sk_buff *, __u32) = (void *)BPF_FUNC_skb_pull_data;
static long (*const skb_load_bytes)(struct __sk_buff *, __u32, void *,
				    __u32) = (void *)BPF_FUNC_skb_load_bytes;
static long (*const l4_csum_replace)(struct __sk_buff *, __u32, __u64, __u64,
				     __u64) = (void *)BPF_FUNC_l4_csum_replace;
static long (*const csum_update)(struct __sk_buff *, __u32) = (void *)BPF_FUNC_csum_update;
static long (*const skb_vlan_pop)(struct __sk_buff *) = (void *)BPF_FUNC_skb_vlan_pop;
static long (*const skb_vlan_push)(struct __sk_buff *, __u16,
				   __u16) = (void *)BPF_FUNC_skb_vlan_push;

/* The next program of the interface gets the frame, and then the kernel. */
#define NEXT TC_ACT_UNSPEC
/* The mark of frames on their way to a pipe; see `port/intake.rs`. */
#define RETURNED_MARK 0x4e535452

#define IPV4_BYTES 20
#define IPV6_BYTES 40
#define UDP_BYTES 8
#define TCP_BYTES 20
/* A TCP header with a timestamp and the first word of a selective acknowledgement. */
#define TCP_BYTES_READ 36
#define TCP_FIN 0x01
#define TCP_SYN_RST_ACK 0x16
#define TCP_ACK 0x10
#define EXTENSIONS_MAX 4
/* A fingerprint covers the first bytes of a UDP payload, and the last word of a longer one. */
#define FINGERPRINT_BYTES 32

/* A wire has the number of an interface, and above it that of a VLAN or 0 (`frame.rs`). */
#define LINK_BITS 4
#define LINKS_MAX (1 << LINK_BITS)
#define VLAN_MASK 0xfff

#define WAYS 4
#define SPOTS_MAX 3
#define HOPS_PER_PIPE 16384
#define ACCOUNTS_PER_PIPE 4096
#define STANDING_WORDS 1536
#define STANDING_IS_REPLICA 1
#define STANDING_SLOTS 8
#define MARK_BITS 26
#define TALLY_BYTES_BITS 36
#define MIX 0x9e3779b97f4a7c15ULL
#define MAC_BITS 0xffffffffffffULL
/* Frames to a hop leave from the node's own address, because another node is active there. */
#define FROM_NODE 0x8000

#define GATE_CLOSED 0
#define GATE_OPEN 1
#define GATE_FINGERPRINT (1ULL << 63)

#define NEW_SOURCE 1
#define NEW_DESTINATION 2
/* Only for IPv4. */
#define NEW_BOTH 3
/* The frame goes to the owner of the slot in `new_port`. */
#define DETOUR 4
/* Beside these, the bit of a young line, which also forwards FINs (`young_lines.rs`). */
#define YOUNG_AT 7
#define MEMBER_WAYS 4

struct node {
	/* Turns the kernel's clock into the node's, which may be in a time namespace. */
	__u64 clock_offset_ns;
	/* The result of `read_clock`. */
	__u64 probed_ns;
	__u64 seed;
	__u32 set_mask;
	__u32 cells_per_table;
	__u64 counts_arrivals;
	__u64 unused[3];
};

struct link {
	__u64 shared_mac;
	__u64 node_mac;
	/* 0 if the node has no interface with this number. */
	__u32 interface;
	/* Tells the frames that have come back to this interface from all others. Never 0. */
	__u32 token;
	/* Whether the node ignores the kernel's count of dropped frames here. */
	__u32 ignores_drops;
	/* The place in the array. As a constant it would make the verifier check all code for each. */
	__u32 number;
};

struct pipe {
	/* The pipe's lines count until then. */
	__u64 deadline_ns;
	__u64 unused[7];
};

/* A tenant in one pipe (`tenant_counts.rs`). The first account is that of the tenant `default`. */
struct account {
	/* Only lines of this epoch count. No other account of the pipe ever has it. */
	__u64 epoch;
	/* As in `counts`, which has those of `default`. */
	__u64 usage[2][2];
	__u64 unused[3];
};

struct hop {
	/* The Ethernet address, and above it the wire. 0 while the pipe's router knows no way. */
	__u64 way;
	/* Tells the pipe to keep the address fresh. */
	__u32 is_used;
	/* With the bit FROM_NODE. */
	__u16 mtu;
	/* The tenant of the lines that name this hop. */
	__u16 account;
};

/* The decision of a pipe for one direction of a flow. Usual IPv4 flows need only the first half. */
struct line {
	/* Odd while a pipe writes the line. */
	__u32 version;
	__u32 epoch;
	/* While the gate is not open, packets go to the pipe, because earlier ones are there. */
	__u64 gate;
	/* The sender's next TCP sequence number, and above it the mark of the last packet. */
	__u64 recent;
	/* Ports, protocol, IP version and wire. */
	__u64 rest_of_key;
	__u64 first_address_word;
	__u64 first_stamp;
	__u32 first_cell;
	__u16 hop;
	__u8 table;
	__u8 pipe;
	__u32 new_ipv4;
	__u16 new_port;
	/* NEW_SOURCE, NEW_DESTINATION, NEW_BOTH, DETOUR or 0, and the bit YOUNG_AT. */
	__u8 change;
	/* The number of entries, from bit 4 on those that packets keep alive, and in bit 7 whether
	 * the chain sees the packets come from outside. */
	__u8 entries;

	__u64 more_stamps[SPOTS_MAX - 1];
	__u32 more_cells[SPOTS_MAX - 1];
	__u64 more_address_words[3];
	union {
		__u64 new_ipv6[2];
		/* With NEW_BOTH: the destination's address, and above it its port. */
		__u64 second_end;
	};
};

/* What the young lines in one place have forwarded. */
struct steps {
	__u32 packets;
	/* The version of the last line with a FIN. */
	__u32 closed;
};

/* The soft state beside a cell of a table (store/src/table/lifetimes.rs). */
struct cell {
	__u64 stamp;
	__u64 tally;
	__u64 mark;
	__u64 unused;
};

struct counts {
	__u64 packets;
	__u64 bytes;
	__u64 long_frames;
	__u64 reads;
	/* Frames for the node that went to a pipe. */
	__u64 returned;
	/* The part of `reads` under a replica lease. */
	__u64 replica_reads;
	__u64 detoured;
	/* Forwarded packets that another member had sent. */
	__u64 detours_received;

	/* Frames of protocols that the kernel will probably count as dropped. */
	__u64 foreign;
	/* Packets of the tenant `default` and their IP bytes: from inside, and from outside. */
	__u64 usage[2][2];
	__u64 unused[3];
};

/* Own addresses of other members, with the side above them (router/detours/table.rs). */
struct member_set {
	__u64 addresses[MEMBER_WAYS];
};

/* The way to the owner of a shard. */
struct way {
	__u64 until_ns;
	/* 0 on a side without detours. */
	__u64 inside_mac;
	__u64 outside_mac;
	__u64 since_ns;
};

/* An array that the node maps into its memory. The node sets the number of entries. */
#define ARRAY(name, value)                                                             \
	struct {                                                                       \
		__u32 kind, key_bytes, value_bytes, entries, flags;                    \
	} name SEC("maps") = { BPF_MAP_TYPE_ARRAY, 4, sizeof(value), 0, BPF_F_MMAPABLE }

ARRAY(nodes, struct node);
ARRAY(links, struct link);
ARRAY(pipes, struct pipe);
ARRAY(accounts, struct account);
ARRAY(hops, struct hop);
/* For each set of lines, 16 bits of the hash of each key. */
ARRAY(tags, __u64);
ARRAY(lines, struct line);
ARRAY(steps, struct steps);
/* For each table, the end of its lease and its slots (store/src/table/export.rs). */
ARRAY(standings, __u64);
ARRAY(cells, struct cell);
/* Packets of each slot. */
ARRAY(arrivals, __u64);
/* One for each processor. */
ARRAY(counts, struct counts);
ARRAY(members, struct member_set);
/* The shard of each slot, and the way of each shard. */
ARRAY(shards, __u64);
ARRAY(ways, struct way);

INLINE void *element(void *array, __u32 index)
{
	return map_lookup_elem(array, &index);
}

/* What the program knows about a frame. */
struct packet {
	struct __sk_buff *skb;
	const struct node *node;
	const struct link *in;
	struct counts *counts;
	/* The IP header, and the end of the bytes that can be read in place. */
	__u8 *ip;
	__u8 *end;
	__u32 is_v6;
	__u32 is_tcp;
	__u32 has_fin;
	__u32 line_number;
	__u32 payload_bytes;
	/* Bytes of all headers, from the Ethernet header on. */
	__u32 header_bytes;
};

INLINE __u32 ip_bytes(const struct packet *packet)
{
	return packet->is_v6 ? IPV6_BYTES : IPV4_BYTES;
}

INLINE int address_words(const struct packet *packet)
{
	return packet->is_v6 ? 4 : 1;
}

INLINE __u8 *addresses(const struct packet *packet)
{
	return packet->ip + (packet->is_v6 ? 8 : 12);
}

/* Folds a sum of 32-bit words into a one's complement sum of 16 bits. */
INLINE __u32 fold(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return (sum & 0xffff) + (sum >> 16);
}

INLINE __u64 mix(__u64 hash, __u64 word)
{
	hash = (hash ^ word) * MIX;
	return hash ^ hash >> 32;
}

/* Finds the ports behind IP options or extension headers, and those of a first fragment. Returns
 * the protocol, or 0. Such packets go to the pipe, and later ones must not overtake them. */
INLINE __u32 find_ports(const struct packet *packet, __u32 *ports)
{
	__u32 protocol, at = ETH_HLEN;

	if (packet->is_v6) {
		protocol = packet->ip[6];
		at += IPV6_BYTES;
#pragma unroll
		for (int count = 0; count < EXTENSIONS_MAX; count++) {
			__u32 header = 0;

			if (protocol != IPPROTO_HOPOPTS && protocol != IPPROTO_ROUTING &&
			    protocol != IPPROTO_FRAGMENT && protocol != IPPROTO_DSTOPTS)
				break;
			if (skb_load_bytes(packet->skb, at, &header, sizeof(header)))
				return 0;
			if (protocol == IPPROTO_FRAGMENT && BIG32(header) & 0xfff8)
				return 0;
			at += protocol == IPPROTO_FRAGMENT ? 8 : 8 + (header >> 8 & 0xff) * 8;
			protocol = header & 0xff;
		}
	} else {
		if (AT(__u16, packet->ip, 6) & BIG16(0x1fff))
			return 0;
		protocol = packet->ip[9];
		at += (packet->ip[0] & 0xf) * 4;
	}
	return skb_load_bytes(packet->skb, at, ports, sizeof(*ports)) ? 0 : protocol;
}

/* Whether the transport header follows the fixed IP header of a whole packet. */
INLINE int has_usual_header(const struct packet *packet)
{
	const __u8 *ip = packet->ip;

	if (packet->is_v6)
		return ip[0] >> 4 == 6 && (ip[6] == IPPROTO_TCP || ip[6] == IPPROTO_UDP);
	return ip[0] == 0x45 && !(AT(__u16, ip, 6) & BIG16(0x3fff));
}

INLINE int has_key(const struct line *line, const struct packet *packet, __u64 rest_of_key)
{
	const __u64 *words = (const __u64 *)addresses(packet);
	__u64 differences = READ(line->rest_of_key) ^ rest_of_key;

	differences |= READ(line->first_address_word) ^ words[0];
	if (packet->is_v6) {
		differences |= READ(line->more_address_words[0]) ^ words[1];
		differences |= READ(line->more_address_words[1]) ^ words[2];
		differences |= READ(line->more_address_words[2]) ^ words[3];
	}
	return !differences;
}

/* Returns the only line that may have the packet's key. */
INLINE struct line *find_line(struct packet *packet, __u64 rest_of_key)
{
	const __u64 *words = (const __u64 *)addresses(packet);
	__u64 hash = mix(packet->node->seed, words[0]), all, *place;
	__u32 set, tag;

	if (packet->is_v6)
		hash = mix(mix(mix(hash, words[1]), words[2]), words[3]);
	hash = mix(hash, rest_of_key) * MIX;
	set = hash >> 32 & packet->node->set_mask;
	tag = (__u16)(hash >> 16) | 1;
	place = element(&tags, set);
	if (!place)
		return 0;
	all = READ(*place);
#pragma unroll
	for (int way = 0; way < WAYS; way++) {
		packet->line_number = set * WAYS + way;
		if ((__u16)(all >> 16 * way) == tag)
			return element(&lines, packet->line_number);
	}
	return 0;
}

/* Whether a word of options is two no-operations and a selective acknowledgement that fills the
 * remaining `bytes`. */
INLINE int is_last_sack(__u32 word, __u32 bytes)
{
	return BIG32(word) == 0x01010500 + bytes - 2;
}

/* Returns the length of a TCP header without SYN and RST and with usual options, or 0. */
INLINE __u32 plain_tcp_bytes(const __u8 *tcp, const __u8 *end, __u32 *has_fin)
{
	__u32 bytes;

	if (tcp + TCP_BYTES > end || (tcp[13] & TCP_SYN_RST_ACK) != TCP_ACK)
		return 0;
	*has_fin = tcp[13] & TCP_FIN;
	bytes = (tcp[12] >> 4) * 4;
	if (bytes == TCP_BYTES)
		return bytes;
	if (bytes < TCP_BYTES || tcp + TCP_BYTES + 4 > end)
		return 0;
	if (is_last_sack(AT(__u32, tcp, TCP_BYTES), bytes - TCP_BYTES))
		return bytes;
	/* Two no-operations and a timestamp. */
	if (AT(__u32, tcp, TCP_BYTES) != BIG32(0x0101080a) || bytes < 32)
		return 0;
	if (bytes == 32)
		return bytes;
	return tcp + TCP_BYTES_READ <= end && is_last_sack(AT(__u32, tcp, 32), bytes - 32) ? bytes : 0;
}

/* Whether router and chain treat this packet like all other plain ones of its flow, but for a
 * FIN. Sets the lengths. */
INLINE int is_plain(struct packet *packet)
{
	const struct __sk_buff *skb = packet->skb;
	const __u8 *ip = packet->ip, *transport = ip + ip_bytes(packet);
	__u64 source_mac = AT(__u64, ip - ETH_HLEN, 4) >> 16;
	__u32 length, header;

	if (source_mac == packet->in->shared_mac || source_mac == packet->in->node_mac ||
	    ip[packet->is_v6 ? 7 : 8] < 2)
		return 0;
	if (packet->is_v6) {
		length = IPV6_BYTES + BIG16(AT(__u16, ip, 4));
	} else {
		const __u32 *words = (const __u32 *)ip;

		if (fold((__u64)words[0] + words[1] + words[2] + words[3] + words[4]) != 0xffff)
			return 0;
		length = BIG16(AT(__u16, ip, 2));
	}
	if (packet->is_tcp) {
		header = plain_tcp_bytes(transport, packet->end, &packet->has_fin);
	} else {
		/* A long frame of UDP may be a tunnel, and the program cannot measure its segments. */
		if (skb->gso_size || ip_bytes(packet) + BIG16(AT(__u16, transport, 4)) != length ||
		    (packet->is_v6 && !AT(__u16, transport, 6)))
			return 0;
		header = UDP_BYTES;
	}
	/* Only single segments may have padding. */
	if (!header || length < ip_bytes(packet) + header || ETH_HLEN + length > skb->len ||
	    (skb->gso_size && ETH_HLEN + length != skb->len))
		return 0;
	packet->header_bytes = ETH_HLEN + ip_bytes(packet) + header;
	packet->payload_bytes = length - ip_bytes(packet) - header;
	return 1;
}

INLINE __u32 next_number(const struct packet *packet)
{
	__u32 sequence = BIG32(AT(__u32, packet->ip, ip_bytes(packet) + 4));

	return packet->is_tcp ? sequence + packet->payload_bytes : 0;
}

/* Returns what a pipe recognizes a plain packet by. Neither a translation nor merged segments nor a
 * completed checksum change it. */
INLINE __u64 fingerprint(const struct packet *packet)
{
	__u64 words[FINGERPRINT_BYTES / 8 + 1] = {}, hash, bytes = packet->payload_bytes;
	__u32 at = ETH_HLEN + ip_bytes(packet) + UDP_BYTES;

	if (packet->is_tcp) {
		const __u8 *tcp = packet->ip + ip_bytes(packet);
		__u64 acknowledged;

		/* Before Linux 6.9 the verifier forgets that the header of TCP was checked. */
		asm volatile("" : "+r"(tcp));
		if (tcp + TCP_BYTES > packet->end)
			return GATE_CLOSED;
		acknowledged = BIG32(AT(__u32, tcp, 8));
		return GATE_FINGERPRINT | acknowledged << 32 | next_number(packet);
	}
	hash = bytes << 16 | (packet->is_v6 ? 0 : AT(__u16, packet->ip, 4));
	/* The verifier must see the bounds in the register that the helper gets. */
	asm volatile("" : "+r"(bytes));
	if (bytes > FINGERPRINT_BYTES) {
		skb_load_bytes(packet->skb, at + bytes - 8, &words[FINGERPRINT_BYTES / 8], 8);
		bytes = FINGERPRINT_BYTES;
	}
	/* Before Linux 6.8 the verifier learns nothing from a comparison with 0. */
	bytes -= 1;
	asm volatile("" : "+r"(bytes));
	if (bytes < FINGERPRINT_BYTES)
		skb_load_bytes(packet->skb, at, words, bytes + 1);
#pragma unroll
	for (int word = 0; word <= FINGERPRINT_BYTES / 8; word++)
		hash = mix(hash, words[word]);
	return GATE_FINGERPRINT | hash;
}

/* A line as it was at one moment, with the places that it names. */
struct decision {
	__u64 stamps[SPOTS_MAX];
	struct cell *cells[SPOTS_MAX];
	/* With NEW_BOTH, the second word is `second_end`. */
	__u64 new_address[2];
	/* The earlier of the pipe's deadline and the end of the lease. */
	__u64 until_ns;
	struct hop *hop;
	struct account *account;
	__u64 way;
	__u32 account_number;
	__u32 new_port;
	__u32 change;
	__u32 is_young;
	__u32 entries;
	__u32 table;
};

INLINE int stands(struct decision *decision, int at, __u64 stamp, __u32 cell)
{
	decision->stamps[at] = stamp;
	decision->cells[at] = element(&cells, cell);
	return decision->cells[at] && READ(decision->cells[at]->stamp) == stamp;
}

/* Repeats the reads of the line's entries, in the order of a pipe: the lease, the entries, and then
 * the slot, as another shard may change them after the slot has left. */
INLINE int check_entries(const struct line *line, const struct node *node,
			 struct decision *decision)
{
	__u32 count = decision->entries & 3, table = READ(line->table), slot;
	__u32 first = table * node->cells_per_table;
	__u64 *word = element(&standings, table * STANDING_WORDS), lease_end_ns;

	if (!word)
		return 0;
	lease_end_ns = READ(*word);
	decision->table = table;
	if (lease_end_ns < decision->until_ns)
		decision->until_ns = lease_end_ns;
	if (!stands(decision, 0, READ(line->first_stamp), first + READ(line->first_cell)))
		return 0;
#pragma unroll
	for (__u32 at = 1; at < SPOTS_MAX; at++)
		if (at < count && !stands(decision, at, READ(line->more_stamps[at - 1]),
					  first + READ(line->more_cells[at - 1])))
			return 0;
	slot = (__u16)decision->stamps[0];
	word = element(&standings, table * STANDING_WORDS + STANDING_SLOTS + slot / 64);
	return word && READ(*word) >> slot % 64 & 1;
}

/* Copies a line, and checks all that it depends on, except the time. */
INLINE int read_line(const struct line *line, const struct packet *packet,
		     struct decision *decision)
{
	__u32 number = READ(line->pipe);
	const struct pipe *pipe = element(&pipes, number);

	decision->hop = element(&hops, number * HOPS_PER_PIPE + READ(line->hop));
	if (!pipe || !decision->hop)
		return 0;
	/* Before the epoch: a new epoch may give the place to another neighbour. */
	decision->way = READ(decision->hop->way);
	decision->until_ns = READ(pipe->deadline_ns);
	decision->account_number = READ(decision->hop->account);
	decision->account =
		element(&accounts, number * ACCOUNTS_PER_PIPE + decision->account_number);
	/* An ended line has the epoch 0, and so has an account without a tenant. */
	if (!decision->way || !decision->account || !READ(line->epoch) ||
	    READ(decision->account->epoch) != READ(line->epoch))
		return 0;
	decision->new_port = READ(line->new_port);
	decision->change = READ(line->change);
	decision->is_young = decision->change >> YOUNG_AT;
	decision->change %= 1 << YOUNG_AT;
	decision->entries = READ(line->entries);
	if (packet->is_v6) {
		decision->new_address[0] = READ(line->new_ipv6[0]);
		decision->new_address[1] = READ(line->new_ipv6[1]);
	} else {
		decision->new_address[0] = READ(line->new_ipv4);
		if (decision->change == NEW_BOTH)
			decision->new_address[1] = READ(line->second_end);
	}
	return !(decision->entries & 3) || check_entries(line, packet->node, decision);
}

/* Marks entries as seen and counts packets there. Fails if an entry has moved without its mark. */
INLINE int note_seen(const struct decision *decision, __u64 mark, __u64 tally)
{
#pragma unroll
	for (int at = 0; at < SPOTS_MAX; at++) {
		struct cell *cell = decision->cells[at];
		int is_new;

		if (!cell || !(decision->entries >> (4 + at) & 1))
			continue;
		is_new = READ(cell->mark) < mark;
		if (is_new)
			WRITE(cell->mark, mark);
		/* Also a fence between the mark and the next load. */
		__sync_fetch_and_add(&cell->tally, tally);
		if (is_new && READ(cell->stamp) != decision->stamps[at])
			return 0;
	}
	return 1;
}

/* Notes a segment of a young line. Fails if the pipe has ended the line, and may miss the note. */
INLINE int note_step(const struct line *line, __u32 version, const struct packet *packet)
{
	struct steps *noted = element(&steps, packet->line_number);

	if (!noted)
		return 0;
	if (packet->has_fin)
		WRITE(noted->closed, version);
	/* Also a fence before the next load. */
	__sync_fetch_and_add(&noted->packets, 1);
	return READ(line->version) == version;
}

/* What a translation has changed, as differences for checksums. */
struct change {
	__u32 of_address;
	__u32 old_port;
	__u32 new_port;
};

/* Replaces the address and the port of one end. */
INLINE struct change replace_end(const struct packet *packet, int end, const __u64 *new_address,
				 __u32 new_port)
{
	__u32 *address = (__u32 *)addresses(packet) + end * address_words(packet);
	__u16 *port = (__u16 *)(packet->ip + ip_bytes(packet)) + end;
	struct change change = { .old_port = *port, .new_port = new_port };
	__u64 difference = 0;

#pragma unroll
	for (int at = 0; at < 4; at++) {
		__u32 word = new_address[at / 2] >> 32 * (at % 2);

		if (at < address_words(packet)) {
			difference += (__u64)~address[at] + word;
			address[at] = word;
		}
	}
	*port = change.new_port;
	change.of_address = fold(difference);
	return change;
}

/* Replaces both ends of an IPv4 packet. For a checksum, the sum of two ports is like one port. */
INLINE struct change replace_both(const struct packet *packet, const struct decision *decision)
{
	const __u64 *words = decision->new_address;
	struct change source = replace_end(packet, 0, words, decision->new_port);
	struct change destination = replace_end(packet, 1, words + 1, (__u16)(words[1] >> 32));

	return (struct change){ fold(source.of_address + destination.of_address),
				fold(source.old_port + destination.old_port),
				fold(source.new_port + destination.new_port) };
}

/* Whether a card may be yet to complete the checksum of a datagram: it is the sum of the pseudo
 * header. The helper would also take that of a tunnel for such a one, if the inner one is. */
INLINE int may_be_partial(const struct packet *packet)
{
	const __u32 *words = (const __u32 *)addresses(packet);
	const __u8 *udp = packet->ip + ip_bytes(packet);
	__u64 sum = BIG16(IPPROTO_UDP) + AT(__u16, udp, 4);

#pragma unroll
	for (int at = 0; at < 8; at++)
		if (at < 2 * address_words(packet))
			sum += words[at];
	return fold(sum) == AT(__u16, udp, 6);
}

/* Updates the complete checksum of a datagram, if it has one. Returns the difference of its header. */
INLINE __u32 update_complete_udp(const struct packet *packet, struct change change)
{
	__u16 *checksum = (__u16 *)(packet->ip + ip_bytes(packet) + 6);
	__u32 of_port = (__u16)~change.old_port + change.new_port, old = (__u16)~*checksum;

	if (!*checksum)
		return of_port;
	*checksum = (__u16)~fold(old + change.of_address + of_port) ?: 0xffff;
	return of_port + old + *checksum;
}

/* Updates a checksum that may be partial. The helper also follows that in the card's sum of the
 * packet. Pointers into the packet are invalid afterwards. */
INLINE void update_by_helper(const struct packet *packet, struct change change)
{
	__u32 at = ETH_HLEN + ip_bytes(packet) + (packet->is_tcp ? 16 : 6);
	__u64 flags = packet->is_tcp ? 0 : BPF_F_MARK_MANGLED_0;

	l4_csum_replace(packet->skb, at, 0, change.of_address, flags | BPF_F_PSEUDO_HDR);
	l4_csum_replace(packet->skb, at, change.old_port, change.new_port, flags | sizeof(__u16));
}

/* Does what router and chain do to a packet. */
INLINE void rewrite(const struct packet *packet, const struct decision *decision, __u64 own_mac)
{
	int needs_helper = decision->change && (packet->is_tcp || may_be_partial(packet));
	struct change change = {};
	/* For the sum of the whole packet that some cards give. An IPv4 header keeps its sum. */
	__u32 of_packet = 0;
	__u8 *ip = packet->ip;

	AT(__u64, ip - ETH_HLEN, 0) = (decision->way & MAC_BITS) | own_mac << 48;
	AT(__u32, ip - ETH_HLEN, 8) = own_mac >> 16;
	/* The statements keep the compiler from computing one offset for all cases. */
	if (decision->change == NEW_SOURCE) {
		change = replace_end(packet, 0, decision->new_address, decision->new_port);
		asm volatile("/* source */" ::: "memory");
	} else if (decision->change == NEW_DESTINATION) {
		change = replace_end(packet, 1, decision->new_address, decision->new_port);
		asm volatile("/* destination */" ::: "memory");
	} else if (!packet->is_v6 && decision->change == NEW_BOTH) {
		change = replace_both(packet, decision);
		asm volatile("/* both */" ::: "memory");
	}
	/* The constants subtract one hop from its word (RFC 1624). */
	if (packet->is_v6) {
		ip[7] -= 1;
		of_packet = change.of_address + 0xfeff;
	} else {
		ip[8] -= 1;
		AT(__u16, ip, 10) = ~fold((__u16)~AT(__u16, ip, 10) + change.of_address + 0xfffe);
	}
	if (needs_helper)
		update_by_helper(packet, change);
	else if (decision->change)
		of_packet += update_complete_udp(packet, change);
	if (of_packet)
		csum_update(packet->skb, of_packet);
}

/* Gives the frame the tag of a wire, or none. The kernel keeps it beside the frame, so this cannot
 * fail. */
INLINE void set_tag(struct __sk_buff *skb, __u32 wire)
{
	if (skb->vlan_present)
		skb_vlan_pop(skb);
	if (wire >> LINK_BITS)
		skb_vlan_push(skb, BIG16(ETH_P_8021Q), wire >> LINK_BITS);
}

/* Whether another member has sent the frame to this node's own address. */
INLINE int is_detoured(const struct packet *packet, __u64 is_outside)
{
	const __u8 *frame = packet->ip - ETH_HLEN;
	const struct member_set *set;
	__u64 sender;

	if ((AT(__u64, frame, 0) & MAC_BITS) != packet->in->node_mac)
		return 0;
	sender = AT(__u64, frame, 4) >> 16 | is_outside << 48;
	set = element(&members, sender * MIX >> 56);
	if (!set || !sender)
		return 0;
#pragma unroll
	for (int way = 0; way < MEMBER_WAYS; way++)
		if (READ(set->addresses[way]) == sender)
			return 1;
	return 0;
}

INLINE void count(const struct packet *packet, const struct decision *decision, __u64 segments,
		  __u64 bytes)
{
	/* It is in the cache line of the lease. */
	const __u64 *is_replica =
		element(&standings, decision->table * STANDING_WORDS + STANDING_IS_REPLICA);
	__u32 from_outside = decision->entries >> 7 & 1;
	/* Without the padding of a short frame. */
	__u64 ip_bytes = packet->payload_bytes + segments * (packet->header_bytes - ETH_HLEN);

	packet->counts->packets += segments;
	packet->counts->bytes += bytes;
	if (decision->account_number) {
		/* All processors share the account of a tenant. */
		__sync_fetch_and_add(&decision->account->usage[from_outside][0], segments);
		__sync_fetch_and_add(&decision->account->usage[from_outside][1], ip_bytes);
	} else {
		packet->counts->usage[from_outside][0] += segments;
		packet->counts->usage[from_outside][1] += ip_bytes;
	}
	if (is_detoured(packet, decision->entries >> 7))
		packet->counts->detours_received += segments;
	packet->counts->long_frames += segments > 1;
	packet->counts->reads += decision->entries & 3;
	if (is_replica)
		packet->counts->replica_reads += decision->entries & 3 & -READ(*is_replica);
	if (packet->node->counts_arrivals && decision->entries & 3) {
		__u64 *of_slot = element(&arrivals, (__u16)decision->stamps[0]);

		if (of_slot)
			__sync_fetch_and_add(of_slot, segments);
	}
}

/* Rewrites a plain packet, if its line still holds. Returns the interface to leave by, or 0. */
INLINE __u32 forward_by(struct line *line, __u32 version, const struct packet *packet)
{
	__u64 bytes = packet->skb->len, longest = bytes, segments = 1, now_ns, mark;
	__u32 segment_bytes = packet->skb->gso_size, interface;
	struct decision decision = {};
	const struct link *out;

	if (version & 1 || !read_line(line, packet, &decision) || READ(line->version) != version)
		return 0;
	if (segment_bytes && packet->payload_bytes > segment_bytes) {
		segments = (packet->payload_bytes + segment_bytes - 1) / segment_bytes;
		bytes += (segments - 1) * packet->header_bytes;
		longest = packet->header_bytes + segment_bytes;
	}
	out = element(&links, (decision.way >> 48) % LINKS_MAX);
	if (!out || longest > ETH_HLEN + (READ(decision.hop->mtu) & ~FROM_NODE))
		return 0;
	interface = READ(out->interface);
	if (!interface)
		return 0;
	/* The clock comes after all reads (P2). */
	now_ns = ktime_get_boot_ns() + packet->node->clock_offset_ns;
	mark = (now_ns >> MARK_BITS) + 1;
	if (now_ns >= decision.until_ns || (decision.is_young && !note_step(line, version, packet)) ||
	    !note_seen(&decision, mark, segments << TALLY_BYTES_BITS | bytes))
		return 0;
	WRITE(line->recent, mark << 32 | next_number(packet));
	if (!READ(decision.hop->is_used))
		WRITE(decision.hop->is_used, 1);
	count(packet, &decision, segments, bytes);
	rewrite(packet, &decision,
		READ(decision.hop->mtu) & FROM_NODE ? READ(out->node_mac) : READ(out->shared_mac));
	set_tag(packet->skb, decision.way >> 48);
	return interface;
}

/* Addresses a plain packet to the owner of its slot, if there is a way. Returns whether it did. */
INLINE int detour_by(struct line *line, __u32 version, const struct packet *packet)
{
	__u32 number = READ(line->pipe);
	const struct pipe *pipe = element(&pipes, number);
	/* Only the tenant `default` has detours. */
	const struct account *account = element(&accounts, number * ACCOUNTS_PER_PIPE);
	const __u64 *shard = element(&shards, BIG16(READ(line->new_port)));
	__u64 own_mac = packet->in->node_mac, is_outside = READ(line->entries) >> 7, now_ns, to;
	__u32 segment_bytes = packet->skb->gso_size;
	const struct way *way;

	if (version & 1 || !pipe || !account || !shard ||
	    READ(account->epoch) != READ(line->epoch) || READ(line->version) != version ||
	    is_detoured(packet, is_outside))
		return 0;
	way = element(&ways, READ(*shard));
	if (!way)
		return 0;
	now_ns = ktime_get_boot_ns() + packet->node->clock_offset_ns;
	if (now_ns >= READ(way->until_ns) || now_ns >= READ(pipe->deadline_ns))
		return 0;
	to = is_outside ? READ(way->outside_mac) : READ(way->inside_mac);
	if (!to)
		return 0;
	WRITE(line->recent, ((now_ns >> MARK_BITS) + 1) << 32 | next_number(packet));
	if (segment_bytes && packet->payload_bytes > segment_bytes)
		packet->counts->detoured += (packet->payload_bytes - 1) / segment_bytes;
	packet->counts->detoured += 1;
	AT(__u64, packet->ip - ETH_HLEN, 0) = to | own_mac << 48;
	AT(__u32, packet->ip - ETH_HLEN, 8) = own_mac >> 16;
	return 1;
}

/* Points at the headers, if the fixed IP header and the shortest transport header are there. */
INLINE int find_headers(struct packet *packet)
{
	packet->ip = (__u8 *)(long)packet->skb->data + ETH_HLEN;
	packet->end = (__u8 *)(long)packet->skb->data_end;
	return packet->ip + ip_bytes(packet) + UDP_BYTES <= packet->end;
}

/* Serves an IP packet. Returns the interface by which it is ready to leave, or 0 for a pipe. */
INLINE __u32 serve(struct packet *packet)
{
	__u32 protocol, ports = 0, version, wire = packet->in->number, leaves_by;
	__u64 rest_of_key;
	struct line *line;
	int is_usual;

	if (packet->skb->vlan_present) {
		if (packet->skb->vlan_proto != BIG16(ETH_P_8021Q))
			return 0;
		wire |= (packet->skb->vlan_tci & VLAN_MASK) << LINK_BITS;
	}
	if (!find_headers(packet)) {
		/* Some drivers leave the headers in the pages of the payload. */
		__u32 wanted = ETH_HLEN + ip_bytes(packet) + TCP_BYTES_READ;

		skb_pull_data(packet->skb, wanted < packet->skb->len ? wanted : packet->skb->len);
		if (!find_headers(packet))
			return 0;
	}
	is_usual = has_usual_header(packet);
	if (is_usual) {
		protocol = packet->ip[packet->is_v6 ? 6 : 9];
		ports = AT(__u32, packet->ip, ip_bytes(packet));
	} else {
		protocol = find_ports(packet, &ports);
	}
	if (protocol != IPPROTO_TCP && protocol != IPPROTO_UDP)
		return 0;
	packet->is_tcp = protocol == IPPROTO_TCP;
	rest_of_key = ports | (__u64)(protocol | packet->is_v6 << 8 | wire << 16) << 32;
	line = find_line(packet, rest_of_key);
	if (!line)
		return 0;
	version = READ(line->version);
	if (!has_key(line, packet, rest_of_key))
		return 0;
	if (!is_usual || !is_plain(packet) || packet->has_fin > READ(line->change) >> YOUNG_AT) {
		WRITE(line->gate, GATE_CLOSED);
		return 0;
	}
	if (READ(line->gate) == GATE_OPEN) {
		if (READ(line->change) != DETOUR) {
			leaves_by = forward_by(line, version, packet);
			if (leaves_by)
				return leaves_by;
		} else if (detour_by(line, version, packet)) {
			set_tag(packet->skb, wire);
			return packet->skb->ifindex;
		}
	}
	WRITE(line->recent, (READ(line->recent) & ~0xffffffffULL) | next_number(packet));
	WRITE(line->gate, packet->has_fin ? GATE_CLOSED : fingerprint(packet));
	return 0;
}

INLINE const struct link *find_link(__u32 interface)
{
#pragma unroll
	for (int number = 0; number < LINKS_MAX; number++) {
		const struct link *link = element(&links, number);

		if (link && READ(link->interface) == interface)
			return link;
	}
	return 0;
}

/* Packet sockets get frames before this program. They ignore those to the node's addresses, unless
 * the program has marked them and sent them through the interface's ingress again. */
SEC("classifier")
int forward(struct __sk_buff *skb)
{
	struct packet packet = { .skb = skb, .node = element(&nodes, 0) };
	__u32 protocol = skb->protocol;
	__u32 leaves_by = 0;
	__u8 *frame, *end;
	__u64 to;

	if (!packet.node)
		return NEXT;
	packet.in = find_link(skb->ifindex);
	packet.counts = element(&counts, get_smp_processor_id());
	frame = (__u8 *)(long)skb->data;
	end = (__u8 *)(long)skb->data_end;
	if (!packet.in || !packet.counts || frame + ETH_HLEN > end)
		return NEXT;
	/* Another program may have replaced the mark, so it cannot end the circle. */
	if (skb->tc_index == packet.in->token) {
		if (skb->mark == RETURNED_MARK)
			skb->mark = 0;
		return NEXT;
	}
	if (protocol != BIG16(ETH_P_IP) && protocol != BIG16(ETH_P_IPV6) &&
	    protocol != BIG16(ETH_P_ARP) && !packet.in->ignores_drops)
		packet.counts->foreign += 1;
	to = AT(__u64, frame, 0) & MAC_BITS;
	if (to != packet.in->shared_mac && to != packet.in->node_mac)
		return NEXT;
	if (protocol == BIG16(ETH_P_IP)) {
		leaves_by = serve(&packet);
	} else if (protocol == BIG16(ETH_P_IPV6)) {
		packet.is_v6 = 1;
		leaves_by = serve(&packet);
	}
	if (leaves_by)
		return redirect(leaves_by, 0);
	packet.counts->returned += 1;
	skb->mark = RETURNED_MARK;
	skb->tc_index = packet.in->token;
	return redirect(skb->ifindex, BPF_F_INGRESS);
}

/* Stores the kernel's clock. Returns whether frames keep a token, as `forward` requires. */
SEC("classifier")
int read_clock(struct __sk_buff *skb)
{
	struct node *node = element(&nodes, 0);

	if (node)
		node->probed_ns = ktime_get_boot_ns();
	WRITE(skb->tc_index, 1);
	return READ(skb->tc_index);
}

char terms[] SEC("license") = "Apache-2.0";
