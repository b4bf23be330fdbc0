/* The DPDK calls that a packet port needs, with plain bytes as their interface. DPDK's own buffers
 * never leave this file. Most of DPDK's packet calls are inline functions, so they need C. */

#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include <rte_eal.h>
#include <rte_errno.h>
#include <rte_ethdev.h>
#include <rte_lcore.h>
#include <rte_mbuf.h>

#define RING 1024
#define BURST_MAX 64
/* Enough buffers for both rings of a queue, the frames of a burst, and the caches. */
#define BUFFERS_PER_QUEUE 4096
#define CACHE 250
/* A frame has up to 2 KiB and its checksum. Some cards count their buffers in whole KiB. */
#define BUFFER_BYTES (RTE_PKTMBUF_HEADROOM + 3072)

struct frame {
	uint8_t *bytes;
	uint16_t length;
};

/* The buffers of each port. */
static struct rte_mempool *buffers[RTE_MAX_ETHPORTS];

/* Starts DPDK with the arguments of its environment abstraction layer. Returns 0 or an errno. */
int nearstate_dpdk_start(int argc, char **argv)
{
	if (rte_eal_init(argc, argv) < 0)
		return rte_errno ? rte_errno : EINVAL;
	return 0;
}

/* Finds the port of this name. Sets its number and its largest number of queue pairs. Returns 0 or
 * an errno. */
int nearstate_dpdk_find(const char *name, uint16_t *port, uint16_t *queues_max)
{
	struct rte_eth_dev_info info;
	int failed;

	if ((failed = rte_eth_dev_get_port_by_name(name, port)) ||
	    (failed = rte_eth_dev_info_get(*port, &info)))
		return -failed;
	*queues_max = RTE_MAX(RTE_MIN(info.max_rx_queues, info.max_tx_queues), 1);
	return 0;
}

/* Starts a port with this number of queues each way. Asks for `mtu` if it is above that of
 * Ethernet, and sets it to the result. Returns 0 or an errno. */
int nearstate_dpdk_open(uint16_t port, uint16_t queues, uint16_t *mtu)
{
	int failed, socket = rte_eth_dev_socket_id(port);
	char name[RTE_MEMPOOL_NAMESIZE];
	struct rte_eth_dev_info info;
	struct rte_eth_conf conf;
	uint16_t queue;

	if ((failed = rte_eth_dev_info_get(port, &info)))
		return -failed;
	snprintf(name, sizeof(name), "nearstate-%u", port);
	if (!buffers[port])
		buffers[port] = rte_pktmbuf_pool_create(name, queues * BUFFERS_PER_QUEUE - 1, CACHE, 0,
							BUFFER_BYTES, rte_socket_id());
	if (!buffers[port])
		return rte_errno;
	memset(&conf, 0, sizeof(conf));
	/* Virtual devices offer no hash, and spread the flows by themselves. */
	conf.rx_adv_conf.rss_conf.rss_hf =
		info.flow_type_rss_offloads & (RTE_ETH_RSS_IP | RTE_ETH_RSS_TCP | RTE_ETH_RSS_UDP);
	if (queues > 1 && conf.rx_adv_conf.rss_conf.rss_hf)
		conf.rxmode.mq_mode = RTE_ETH_MQ_RX_RSS;
	else
		conf.rx_adv_conf.rss_conf.rss_hf = 0;
	if (*mtu > RTE_ETHER_MTU)
		conf.rxmode.mtu = RTE_MIN(*mtu, info.max_mtu);
	failed = rte_eth_dev_configure(port, queues, queues, &conf);
	if (failed && conf.rxmode.mtu) {
		/* Some drivers report a larger limit than they accept. */
		conf.rxmode.mtu = 0;
		failed = rte_eth_dev_configure(port, queues, queues, &conf);
	}
	if (failed)
		return -failed;
	/* Drivers with an interface of the kernel pass the MTU on only in this call. Others lack it. */
	if (conf.rxmode.mtu)
		(void)rte_eth_dev_set_mtu(port, conf.rxmode.mtu);
	for (queue = 0; queue < queues; queue++) {
		if ((failed = rte_eth_rx_queue_setup(port, queue, RING, socket, NULL, buffers[port])) ||
		    (failed = rte_eth_tx_queue_setup(port, queue, RING, socket, NULL)))
			return -failed;
	}
	if ((failed = rte_eth_dev_start(port)) || (failed = rte_eth_dev_get_mtu(port, mtu)))
		return -failed;
	/* Hosts send to an Ethernet address that is not the port's own. Not all drivers filter by it. */
	failed = rte_eth_promiscuous_enable(port);
	return failed == -ENOTSUP ? 0 : -failed;
}

/* Reads the state of the link, the MTU, and the index of the kernel's interface or 0. Returns 0 or
 * an errno. */
int nearstate_dpdk_state(uint16_t port, bool *is_up, uint16_t *mtu, uint32_t *index)
{
	struct rte_eth_dev_info info;
	struct rte_eth_link link;
	int failed;

	if ((failed = rte_eth_dev_info_get(port, &info)) || (failed = rte_eth_dev_get_mtu(port, mtu)))
		return -failed;
	*index = info.if_index;
	/* A driver that cannot tell the state of its link is taken to have one. */
	failed = rte_eth_link_get_nowait(port, &link);
	*is_up = failed == -ENOTSUP || (!failed && link.link_status == RTE_ETH_LINK_UP);
	return 0;
}

/* Returns 0 or an errno. */
int nearstate_dpdk_set_mtu(uint16_t port, uint16_t mtu)
{
	return -rte_eth_dev_set_mtu(port, mtu);
}

void nearstate_dpdk_close(uint16_t port)
{
	rte_eth_dev_stop(port);
	rte_eth_dev_close(port);
}

/* Copies up to `count` received frames. A frame that is longer than its buffer is cut off. */
uint16_t nearstate_dpdk_receive(uint16_t port, uint16_t queue, struct frame *frames, uint16_t count)
{
	struct rte_mbuf *received[BURST_MAX];
	uint16_t taken, at;

	/* A registered thread has a cache of buffers. Registration fails if DPDK has too many threads. */
	if (rte_lcore_id() == LCORE_ID_ANY)
		(void)rte_thread_register();
	taken = rte_eth_rx_burst(port, queue, received, RTE_MIN(count, BURST_MAX));
	for (at = 0; at < taken; at++) {
		uint32_t length = RTE_MIN(rte_pktmbuf_pkt_len(received[at]), frames[at].length);
		const void *bytes = rte_pktmbuf_read(received[at], 0, length, frames[at].bytes);

		if (bytes != frames[at].bytes)
			memcpy(frames[at].bytes, bytes, length);
		frames[at].length = length;
		rte_pktmbuf_free(received[at]);
	}
	return taken;
}

/* Sends copies of up to `count` frames. Returns how many the port took. */
uint16_t nearstate_dpdk_send(uint16_t port, uint16_t queue, const struct frame *frames, uint16_t count)
{
	struct rte_mbuf *batch[BURST_MAX];
	uint16_t made, sent, at;

	for (made = 0; made < RTE_MIN(count, BURST_MAX); made++) {
		void *to = NULL;

		batch[made] = rte_pktmbuf_alloc(buffers[port]);
		if (batch[made])
			to = rte_pktmbuf_append(batch[made], frames[made].length);
		if (!to) {
			rte_pktmbuf_free(batch[made]);
			break;
		}
		memcpy(to, frames[made].bytes, frames[made].length);
	}
	sent = rte_eth_tx_burst(port, queue, batch, made);
	for (at = sent; at < made; at++)
		rte_pktmbuf_free(batch[at]);
	return sent;
}

/* Returns the number of frames that the port has lost so far. */
uint64_t nearstate_dpdk_lost(uint16_t port)
{
	struct rte_eth_stats counts;

	if (rte_eth_stats_get(port, &counts))
		return 0;
	return counts.imissed + counts.ierrors + counts.rx_nombuf + counts.oerrors;
}
