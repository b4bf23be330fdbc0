/* Makes a port of a Linux bridge an access port, also in a kernel without VLANs.
 *
 * The index of the port's interface is its VLAN, so the programs need no map.
 *
 * After a change, run packaging/build-bpf. network.rs attaches the programs. */
#include <asm/byteorder.h>
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/pkt_cls.h>

#define SECTION(name) __attribute__((section(name), used))
#define VLAN_MASK 0xfff

static long (*const skb_vlan_pop)(struct __sk_buff *) = (void *)BPF_FUNC_skb_vlan_pop;
static long (*const skb_vlan_push)(struct __sk_buff *, __u16,
				   __u16) = (void *)BPF_FUNC_skb_vlan_push;

SECTION("tc/ingress") int add_tag(struct __sk_buff *skb)
{
	if (skb_vlan_push(skb, __constant_cpu_to_be16(ETH_P_8021Q), skb->ifindex))
		return TC_ACT_SHOT;
	return TC_ACT_OK;
}

SECTION("tc/egress") int remove_tag(struct __sk_buff *skb)
{
	if (!skb->vlan_present || (skb->vlan_tci & VLAN_MASK) != skb->ifindex)
		return TC_ACT_SHOT;
	return skb_vlan_pop(skb) ? TC_ACT_SHOT : TC_ACT_OK;
}

char licence_name[] SECTION("license") = "Apache-2.0";
