/* Computes a packet's slot, as steering/steer.rs defines it. The tests of src/steerer compare both
 * definitions. */
#ifndef NEARSTATE_SLOT_H
#define NEARSTATE_SLOT_H

#include <linux/types.h>

/* CONNECTION is INSIDE_HOST for a NAT with a mapping for each connection. */
enum affinity { FIVE_TUPLE, INSIDE_HOST, OUTSIDE_ENDPOINT, CONNECTION };
#define SLOTS_OF_REMOTE 64
enum side { INSIDE, OUTSIDE };

/* An address as four little-endian words, and a port. IPv4 addresses are IPv4-mapped. */
struct end {
	__u32 address[4];
	__u32 port; /* host byte order */
};

struct tuple {
	struct end source, destination;
	__u32 protocol;
};

struct steering {
	__u32 seed;
	__u32 slots; /* a power of two */
	__u32 affinity;
	__u32 side;
	__u32 tenant;
	/* The part of an IPv6 host's address that is hashed: its subscriber's prefix. */
	__u32 subscriber_mask[4];
};

/* Port blocks of a NAT's address pool: see store/src/pools/spec.rs. */
#define FIRST_PORT 1024
#define BLOCK_PORTS 64
#define BLOCKS_PER_ADDRESS ((65536 - FIRST_PORT) / BLOCK_PORTS)

enum rule {
	/* All ports have the slot `number`. */
	ONE_SLOT,
	/* The address is at place `number` of a pool with `addresses`, which slots share equally. */
	DIVIDED,
	/* The five-tuple decides. */
	BY_FLOW,
	/* The connection decides. Its inside port is `number` above the external one. */
	SHIFTED,
};

/* Ports of an external IPv4 address, and the rule for their slots: see src/steerer/ranges.rs. */
struct range {
	__u64 first; /* as `range_key` gives it */
	__u16 last_port;
	__u16 rule;
	__u16 number;
	__u16 addresses;
};

/* What an endpoint is to the load balancer: see steering/service_map.rs. */
enum role { SERVICE, BACKEND, SOURCE };

/* Protocol 0 stands for all protocols. */
static inline __u64 range_key(__u32 protocol, const struct end *end)
{
	return (__u64)protocol << 48 | (__u64)__builtin_bswap32(end->address[3]) << 16 | end->port;
}

static inline __u32 rotated(__u32 word, int by)
{
	return word << by | word >> (32 - by);
}

static inline __u32 mixed(__u32 hash, __u32 word)
{
	word = rotated(word * 0xcc9e2d51, 15) * 0x1b873593;
	return rotated(hash ^ word, 13) * 5 + 0xe6546b64;
}

static inline __u32 finished(__u32 hash, __u32 words)
{
	hash ^= words * 4;
	hash = (hash ^ hash >> 16) * 0x85ebca6b;
	hash = (hash ^ hash >> 13) * 0xc2b2ae35;
	return hash ^ hash >> 16;
}

static inline __u32 with_address(__u32 hash, const struct end *end)
{
	hash = mixed(hash, end->address[0]);
	hash = mixed(hash, end->address[1]);
	hash = mixed(hash, end->address[2]);
	return mixed(hash, end->address[3]);
}

static inline int is_mapped(const struct end *end)
{
	return !end->address[0] && !end->address[1] && end->address[2] == 0xffff0000;
}

static inline __u32 slot_of_host(const struct steering *steering, const struct end *end)
{
	const __u32 *mask = steering->subscriber_mask;
	struct end host = *end;
	__u32 hash;

	if (!is_mapped(end)) {
		host.address[0] &= mask[0];
		host.address[1] &= mask[1];
		host.address[2] &= mask[2];
		host.address[3] &= mask[3];
	}
	hash = with_address(steering->seed, &host);
	return finished(mixed(hash, steering->tenant), 5) & (steering->slots - 1);
}

static inline __u32 slot_of_endpoint(const struct steering *steering, const struct end *end,
				     __u32 protocol)
{
	__u32 hash = mixed(with_address(steering->seed, end), end->port);

	hash = mixed(hash, steering->tenant << 8 | protocol);
	return finished(hash, 6) & (steering->slots - 1);
}

static inline __u32 slot_of_outer_end(const struct steering *steering, const struct tuple *tuple)
{
	return slot_of_endpoint(steering,
				steering->side == INSIDE ? &tuple->destination : &tuple->source,
				tuple->protocol);
}

static inline __u32 in_order(__u32 word)
{
	return __builtin_bswap32(word);
}

/* Whether the source is the smaller endpoint: addresses are compared by their bytes, then ports. */
static inline int source_is_low(const struct tuple *tuple)
{
	const struct end *a = &tuple->source, *b = &tuple->destination;

	if (a->address[0] != b->address[0])
		return in_order(a->address[0]) < in_order(b->address[0]);
	if (a->address[1] != b->address[1])
		return in_order(a->address[1]) < in_order(b->address[1]);
	if (a->address[2] != b->address[2])
		return in_order(a->address[2]) < in_order(b->address[2]);
	if (a->address[3] != b->address[3])
		return in_order(a->address[3]) < in_order(b->address[3]);
	return a->port <= b->port;
}

static inline __u32 slot_of_flow(const struct steering *steering, const struct tuple *tuple)
{
	int is_low = source_is_low(tuple);
	const struct end *low = is_low ? &tuple->source : &tuple->destination;
	const struct end *high = is_low ? &tuple->destination : &tuple->source;
	__u32 hash = with_address(with_address(steering->seed, low), high);

	hash = mixed(hash, low->port << 16 | high->port);
	hash = mixed(hash, steering->tenant << 8 | tuple->protocol);
	return finished(hash, 10) & (steering->slots - 1);
}

/* Whether ports, or the identifier of an ICMP echo, distinguish flows of this protocol. 44 is an
 * IPv6 fragment, which may have ports. */
static inline int has_ports(__u32 protocol)
{
	return protocol == 1 || protocol == 6 || protocol == 17 || protocol == 44 || protocol == 58;
}

/* Whether the slot of a packet depends on the range of its destination. */
static inline int needs_range(const struct steering *steering, const struct tuple *tuple)
{
	return (steering->affinity == INSIDE_HOST || steering->affinity == CONNECTION) &&
	       steering->side == OUTSIDE && has_ports(tuple->protocol) &&
	       is_mapped(&tuple->destination);
}

static inline __u32 slot_of_connection(const struct steering *steering, const struct tuple *tuple,
				       __u32 shift)
{
	int from_inside = steering->side == INSIDE;
	__u32 port = from_inside ? tuple->source.port : tuple->destination.port + shift;
	__u32 first = slot_of_host(steering, from_inside ? &tuple->destination : &tuple->source);

	return (first + (port >> 1) % SLOTS_OF_REMOTE) & (steering->slots - 1);
}

/* `range` contains the destination. It is null if there is none, or none is needed. */
static inline __u32 slot_of(const struct steering *steering, const struct tuple *tuple,
			    const struct range *range)
{
	int from_inside = steering->side == INSIDE;
	__u64 block;

	if (steering->affinity == FIVE_TUPLE || (range && range->rule == BY_FLOW))
		return slot_of_flow(steering, tuple);
	if (steering->affinity == OUTSIDE_ENDPOINT || !has_ports(tuple->protocol))
		return slot_of_outer_end(steering, tuple);
	if (steering->affinity == CONNECTION && is_mapped(&tuple->destination) &&
	    (!range || range->rule == SHIFTED))
		return slot_of_connection(steering, tuple, range ? range->number : 0);
	if (!range)
		return slot_of_host(steering, from_inside ? &tuple->source : &tuple->destination);
	if (range->rule == ONE_SLOT)
		return range->number;
	block = (__u64)range->number * BLOCKS_PER_ADDRESS +
		(tuple->destination.port - FIRST_PORT) / BLOCK_PORTS;
	return block * steering->slots / ((__u64)range->addresses * BLOCKS_PER_ADDRESS);
}

#endif
