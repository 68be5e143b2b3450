// SPDX-License-Identifier: GPL-3.0-or-later
//
// Takes packets that userspace must handle past the network stack, into the ring of their relay thread.
// relay.bpf.c calls this program for each packet that it does not relay. All packets that are not taken
// pass unchanged. build.rs compiles this file; intake.rs fills the maps.

#include "common.bpf.h"

#define __array(name, val) typeof(val) *name[]

static void (*ringbuf_discard)(void *data, __u64 flags) = (void *)BPF_FUNC_ringbuf_discard;

#define TAKEN 2 /* TC_ACT_SHOT, TCX_DROP: tcx has no verdict for a consumed packet */

/* The same values as in intake.rs. */
#define RING_BYTES (2 << 20)
#define THREADS 256

/* The room in records, which must be constants. The smallest one takes 20 ms of G.711 with SRTP over
 * IPv6. */
#define SMALL 244
#define MEDIUM 628
#define LARGE 2092

/* The share of a flow in its thread's ring, in small records: that of a port in its socket
 * (steer.bpf.c), and an eighth of the ring. */
#define PERIOD_SHIFT 27
#define PERIOD_MAX 1024

/* Addresses as in the IP header and ports as in the UDP header. IPv4 leaves the rest of `addr` 0. */
struct flow {
	__u32 device;
	__u32 version;
	__u32 ports;
	__u32 addr[8];
};

struct clearance {
	__u64 until_ns;
	__u32 thread;
	__u16 period;
	__u16 came;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__type(key, struct flow);
	__type(value, struct clearance);
	__uint(max_entries, 131072);
	__uint(map_flags, BPF_F_NO_PREALLOC);
} cleared SEC(".maps");

/* The bytes after the packet are those of earlier records, so userspace must not read them. */
struct record {
	__u32 len;
	__u8 packet[];
};

struct ring {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, RING_BYTES);
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);
	__uint(max_entries, THREADS);
	__type(key, __u32);
	__array(values, struct ring);
} rings SEC(".maps");

struct head4 {
	__u8 version_length;
	__u8 tos;
	__u16 len;
	__u16 id;
	__u16 fragment;
	__u8 ttl;
	__u8 protocol;
	__u16 checksum;
	__u32 addr[2];
	__u32 ports;
};

struct head6 {
	__u8 version_class;
	__u8 class_flow[3];
	__u16 payload_len;
	__u8 next;
	__u8 hop_limit;
	__u32 addr[8];
	__u32 ports;
};

/* Reads the flow of a UDP datagram. Returns the length of its IP packet, or 0 for other packets,
 * fragments, and packets with options or extension headers. */
INLINE __u32 read_flow(struct __sk_buff *skb, struct flow *flow)
{
	struct head4 v4;
	struct head6 v6;

	if (skb->protocol == BE16(ETH_P_IP)) {
		if (load_bytes(skb, ETH_LEN, &v4, sizeof(v4)) != 0 || v4.version_length != 0x45 ||
		    v4.protocol != IPPROTO_UDP || (v4.fragment & BE16(0x3fff)) != 0 || BE16(v4.len) < 28)
			return 0;
		flow->version = 4;
		flow->ports = v4.ports;
		__builtin_memcpy(flow->addr, v4.addr, sizeof(v4.addr));
		return BE16(v4.len);
	}
	if (load_bytes(skb, ETH_LEN, &v6, sizeof(v6)) != 0 || v6.version_class >> 4 != 6 ||
	    v6.next != IPPROTO_UDP || BE16(v6.payload_len) < 8)
		return 0;
	flow->version = 6;
	flow->ports = v6.ports;
	__builtin_memcpy(flow->addr, v6.addr, sizeof(v6.addr));
	return BE16(v6.payload_len) + 40;
}

/* Copies a packet into a record with `room` bytes for it. Returns whether that has worked. */
INLINE int copy(struct __sk_buff *skb, void *ring, __u64 len, const __u32 room)
{
	struct record *record = ringbuf_reserve(ring, sizeof(*record) + room, 0);

	if (!record)
		return 0;
	if (!load_bounded(skb, ETH_LEN, record->packet, len, room)) {
		ringbuf_discard(record, 0);
		return 0;
	}
	record->len = len;
	ringbuf_submit(record, 0);
	return 1;
}

INLINE int take(struct __sk_buff *skb, __u32 thread, __u32 len)
{
	void *ring = map_lookup(&rings, &thread);

	if (!ring)
		return 0;
	if (len <= SMALL)
		return copy(skb, ring, len, SMALL);
	if (len <= MEDIUM)
		return copy(skb, ring, len, MEDIUM);
	return copy(skb, ring, len, LARGE);
}

SEC("classifier")
int sbc_intake(struct __sk_buff *skb)
{
	struct flow flow = { .device = skb->ifindex };
	struct clearance *clearance;
	__u32 len = read_flow(skb, &flow);
	__u64 now_ns;
	__u16 period;

	if (!len)
		return NEXT;
	clearance = map_lookup(&cleared, &flow);
	if (!clearance)
		return NEXT;
	now_ns = ktime_get_ns();
	if (now_ns >= clearance->until_ns)
		return NEXT;
	period = now_ns >> PERIOD_SHIFT;
	if (clearance->period != period) {
		clearance->period = period;
		clearance->came = 0;
	}
	clearance->came += len <= SMALL ? 1 : len <= MEDIUM ? 3 : 8;
	/* Only the stack can split a packet that consists of several datagrams. */
	if (!skb->gso_size && clearance->came <= PERIOD_MAX && take(skb, clearance->thread, len))
		return TAKEN;
	/* The thread reads its ring before its socket, so later packets must not enter the ring. */
	clearance->until_ns = 0;
	return NEXT;
}

char _license[] SEC("license") = "GPL";
