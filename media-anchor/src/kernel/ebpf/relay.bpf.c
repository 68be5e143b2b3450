// SPDX-License-Identifier: GPL-3.0-or-later
//
// Relays media at TC ingress. If the addresses and ports of a packet are in a map, the packet leaves
// with new ones, through the device and the neighbour in the map. All other packets pass unchanged to
// intake.bpf.c and the network stack. build.rs compiles this file with `clang -target bpf`; map.rs
// fills the maps.
//
// Of audio it also measures loss and jitter, counts DTMF digits, changes SSRC, sequence number and
// timestamp where the SBC has written to the receiver, and copies the packets of recorded flows into a
// ring buffer (ring.rs).

#include "common.bpf.h"

static long (*l4_csum_replace)(struct __sk_buff *skb, __u32 offset, __u64 from, __u64 to,
			       __u64 flags) = (void *)BPF_FUNC_l4_csum_replace;
static __s64 (*csum_diff)(const void *from, __u32 from_size, const void *to, __u32 to_size,
			  __u32 seed) = (void *)BPF_FUNC_csum_diff;
static long (*pull_data)(struct __sk_buff *skb, __u32 len) = (void *)BPF_FUNC_skb_pull_data;
static long (*redirect_neigh)(__u32 ifindex, struct bpf_redir_neigh *params, int len,
			      __u64 flags) = (void *)BPF_FUNC_redirect_neigh;
static long (*store_bytes)(struct __sk_buff *skb, __u32 offset, const void *from, __u32 len,
			   __u64 flags) = (void *)BPF_FUNC_skb_store_bytes;
static long (*tail_call)(void *ctx, void *programs, __u32 index) = (void *)BPF_FUNC_tail_call;

#define AF_INET 2
#define AF_INET6 10
#define TTL 64
#define L4_4 (ETH_LEN + 20)
#define L4_6 (ETH_LEN + 40)
#define UDP_CSUM 6
#define MAX_DROPOUT 3000 /* RFC 3550, A.1 */
#define MAX_MISORDER 100
#define JITTER_MAX 4000 /* half a second at 8 kHz; a longer delay is a pause */

struct ports {
	__u16 source;
	__u16 dest;
};

/* Addresses as in the IP header, ports as in the UDP header, both in network byte order. */
struct key4 {
	__u32 addr[2];
	struct ports ports;
};

struct key6 {
	__u32 addr[8];
	struct ports ports;
};

/* The RTP of an audio flow; audio.rs has the same layout. The packets of a flow arrive on one CPU, so
 * nothing here is atomic. */
struct audio {
	__u64 timestamp_ns; /* the arrival of `timestamp`; 0 before the first packet */
	__u32 ssrc;
	__u32 timestamp; /* the latest one */
	__u16 sequence; /* the highest one */
	__u16 transit; /* arrival minus timestamp of the last packet */
	__u32 lost;
	__u16 jitter; /* in 1/16 of 125 microseconds */
	__u8 missed; /* the ring had no room for the last packet */
	__u8 orders;
	__u32 tap; /* not 0 if the flow is recorded */
	/* With RENUMBER: */
	__u32 from_ssrc;
	__u32 to_ssrc;
	__u32 timestamp_offset;
	__u16 sequence_offset;
	/* For DTMF: */
	__u16 event_packets; /* with `event_timestamp`, up to 2 */
	__u32 event_timestamp;
	__u32 digits;
};

/* The bits of `orders`. */
#define RENUMBER 1
#define LEAVE_RTCP 2

/* One record in the ring. */
struct copy {
	__u64 arrived_ns;
	__u32 tap;
	__u16 len;
	__u16 missed;
	__u8 packet[];
};

struct value4 {
	__u64 packets;
	__u64 bytes; /* of IP packets */
	struct key4 leaves;
	__u32 oif;
	__u32 via;
	__u16 mtu;
	__u8 tos;
	__u8 is_audio;
	struct audio audio;
};

struct value6 {
	__u64 packets;
	__u64 bytes;
	struct key6 leaves;
	__u32 oif;
	__u32 via[4];
	__u16 mtu;
	__u8 tos;
	__u8 is_audio;
	__u8 pad[4];
	struct audio audio;
};

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__type(key, struct key4);
	__type(value, struct value4);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_NO_PREALLOC);
} m4 SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__type(key, struct key6);
	__type(value, struct value6);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_NO_PREALLOC);
} m6 SEC(".maps");

/* Holds 0.2 s of 2,000 calls with G.711. */
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 8 << 20);
} copies SEC(".maps");

/* intake.bpf.c, if it is loaded. */
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} intake SEC(".maps");

struct iphdr4 {
	__u16 version_tos;
	__u16 len;
	__u16 id;
	__u16 fragment;
	__u16 ttl_protocol;
	__u16 checksum;
	__u32 addr[2];
} __attribute__((packed, aligned(2)));

struct iphdr6 {
	__u32 version_class_flow;
	__u16 payload_len;
	__u8 next;
	__u8 hop_limit;
	__u32 addr[8];
} __attribute__((packed, aligned(2)));

struct udphdr {
	struct ports ports;
	__u16 len;
	__u16 checksum;
} __attribute__((packed, aligned(2)));

struct rtphdr {
	__u8 flags;
	__u8 type;
	__u16 sequence;
	__u32 timestamp;
	__u32 ssrc;
};

/* Counts the gaps in the sequence numbers and follows the jitter (RFC 3550, A.3 and A.8). */
INLINE void measure(struct audio *audio, const struct rtphdr *rtp, __u32 len, __u64 now_ns)
{
	__u32 ssrc = BE32(rtp->ssrc);
	__u32 timestamp = BE32(rtp->timestamp);
	/* A telephone event (RFC 4733) has four bytes, and its timestamp stands still. */
	int is_event = len == sizeof(*rtp) + 4;
	__u16 sequence = BE16(rtp->sequence);
	__s16 advance = sequence - audio->sequence;
	/* The clock of a dynamic payload type is taken for that of Opus. */
	__u32 khz = (rtp->type & 0x7f) < 96 ? 8 : 48;
	__u16 transit = now_ns * khz / 1000000 - timestamp;
	__s16 change = transit - audio->transit;
	__u32 delay = (__u32)(change < 0 ? -change : change) * 8 / khz;

	if (!audio->timestamp_ns || ssrc != audio->ssrc || advance >= MAX_DROPOUT ||
	    advance < -MAX_MISORDER) {
		audio->timestamp_ns = now_ns;
		audio->ssrc = ssrc;
		audio->timestamp = timestamp;
		audio->sequence = sequence;
		audio->transit = transit;
		return;
	}
	if (advance > 0) {
		audio->lost += advance - 1;
		audio->sequence = sequence;
		if (!is_event || (__s32)(timestamp - audio->timestamp) > 0) {
			audio->timestamp_ns = now_ns;
			audio->timestamp = timestamp;
		}
	} else if (audio->lost) {
		/* A late packet or a duplicate, as in rfc3550.rs. */
		audio->lost--;
	}
	if (is_event)
		return;
	audio->transit = transit;
	if (delay < JITTER_MAX)
		audio->jitter += delay - ((audio->jitter + 8) >> 4);
}

/* Takes a packet with a payload of four bytes. A DTMF event repeats its timestamp in each packet
 * (RFC 4733, 2.5.1.2), and audio never repeats one. */
INLINE void count_digit(struct audio *audio, const struct rtphdr *rtp)
{
	if (!audio->event_packets || rtp->timestamp != audio->event_timestamp) {
		audio->event_timestamp = rtp->timestamp;
		audio->event_packets = 1;
	} else if (audio->event_packets == 1) {
		audio->event_packets = 2;
		audio->digits++;
	}
}

/* Copies a packet of at most `room` bytes into the ring. Its reader comes by itself, so nobody is
 * woken. */
INLINE void copy(struct __sk_buff *skb, struct audio *audio, __u32 at, __u64 len, __u64 now_ns,
		 const __u32 room)
{
	struct copy *copy = ringbuf_reserve(&copies, sizeof(*copy) + room, 0);

	if (!copy) {
		audio->missed = 1;
		return;
	}
	copy->arrived_ns = now_ns;
	copy->tap = audio->tap;
	copy->missed = audio->missed;
	copy->len = 0;
	audio->missed = 0;
	if (load_bounded(skb, at, copy->packet, len, room))
		copy->len = len;
	ringbuf_submit(copy, BPF_RB_NO_WAKEUP);
}

enum content { OTHER, RTP, FOR_USERSPACE };

/* Judges the UDP payload of an audio flow, which has `len` bytes from `at` on. Reads the header of
 * RTP. */
INLINE enum content classify(struct __sk_buff *skb, const struct audio *audio, struct rtphdr *rtp,
			     __u32 at, __u32 len)
{
	/* The shortest RTCP is shorter than the header of RTP. */
	if (len < sizeof(*rtp) || load_bytes(skb, at, rtp, sizeof(*rtp)) != 0)
		return audio->orders ? FOR_USERSPACE : OTHER;
	if (rtp->flags >> 6 != 2)
		return OTHER;
	/* RFC 5761, 4 */
	if (rtp->type >= 192 && rtp->type <= 223)
		return audio->orders & LEAVE_RTCP ? FOR_USERSPACE : OTHER;
	/* Userspace finds the offsets for another source, and replaces the flow. */
	if (audio->orders & RENUMBER && BE32(rtp->ssrc) != audio->from_ssrc)
		return FOR_USERSPACE;
	return RTP;
}

/* Changes the header `rtp` of the packet in the UDP datagram at `l4`. */
INLINE void renumber(struct __sk_buff *skb, const struct audio *audio, const struct rtphdr *rtp,
		     __u32 l4)
{
	struct rtphdr sent = *rtp;

	sent.sequence = BE16(BE16(rtp->sequence) + audio->sequence_offset);
	sent.timestamp = BE32(BE32(rtp->timestamp) + audio->timestamp_offset);
	sent.ssrc = BE32(audio->to_ssrc);
	if (store_bytes(skb, l4 + sizeof(struct udphdr), &sent, sizeof(sent), 0) != 0)
		return;
	/* This leaves a checksum of 0 alone, and one that the device has yet to finish. */
	l4_csum_replace(skb, l4 + UDP_CSUM, 0, csum_diff(rtp, sizeof(*rtp), &sent, sizeof(sent), 0),
			BPF_F_MARK_MANGLED_0);
}

/* Measures and copies an RTP packet of `len` bytes from `at` on, as it came. */
INLINE void inspect(struct __sk_buff *skb, struct audio *audio, const struct rtphdr *rtp, __u32 at,
		    __u32 len)
{
	__u64 now_ns = ktime_get_ns();

	measure(audio, rtp, len, now_ns);
	if (len == sizeof(*rtp) + 4)
		count_digit(audio, rtp);
	if (!audio->tap)
		return;
	/* The size of a record must be a constant. The smallest one takes 20 ms of G.711. */
	if (len <= 176)
		copy(skb, audio, at, len, now_ns, 176);
	else if (len <= 512)
		copy(skb, audio, at, len, now_ns, 512);
	else
		copy(skb, audio, at, len, now_ns, 2048);
}

INLINE __u32 differ(__u32 sum, __u16 from, __u16 to)
{
	return sum + (__u16)~from + to;
}

INLINE __u32 differ32(__u32 sum, __u32 from, __u32 to)
{
	sum = differ(sum, from & 0xffff, to & 0xffff);
	return differ(sum, from >> 16, to >> 16);
}

INLINE int relay4(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data;
	void *end = (void *)(long)skb->data_end;
	struct iphdr4 *ip = data + ETH_LEN;
	struct udphdr *udp = data + L4_4;
	struct value4 *v;
	struct key4 old;
	struct rtphdr rtp = {};
	enum content content = OTHER;
	__u16 version_tos, ttl_protocol, payload_len;
	__u32 sum;

	if ((void *)(udp + 1) > end)
		return NEXT;
	/* Version 4 without options, UDP, no fragment. */
	if ((ip->version_tos & BE16(0xff00)) != BE16(0x4500) ||
	    (ip->ttl_protocol & BE16(0x00ff)) != BE16(IPPROTO_UDP) ||
	    (ip->fragment & BE16(0x3fff)) != 0)
		return NEXT;
	old.addr[0] = ip->addr[0];
	old.addr[1] = ip->addr[1];
	old.ports = udp->ports;
	v = map_lookup(&m4, &old);
	/* A packet that is too long for the egress device goes to userspace, which may fragment it. */
	if (!v || BE16(ip->len) > v->mtu)
		return NEXT;
	payload_len = BE16(udp->len) - sizeof(*udp);
	if (v->is_audio)
		content = classify(skb, &v->audio, &rtp, L4_4 + sizeof(*udp), payload_len);
	if (content == FOR_USERSPACE)
		return NEXT;

	version_tos = BE16(0x4500 | v->tos);
	ttl_protocol = BE16(TTL << 8 | IPPROTO_UDP);
	/* Update the header checksum instead of computing it, so that a wrong one stays wrong. */
	sum = (__u16)~ip->checksum;
	sum = differ(sum, ip->version_tos, version_tos);
	sum = differ(sum, ip->ttl_protocol, ttl_protocol);
	sum = differ32(sum, old.addr[0], v->leaves.addr[0]);
	sum = differ32(sum, old.addr[1], v->leaves.addr[1]);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	ip->version_tos = version_tos;
	ip->ttl_protocol = ttl_protocol;
	ip->checksum = (__u16)~sum;
	ip->addr[0] = v->leaves.addr[0];
	ip->addr[1] = v->leaves.addr[1];
	udp->ports = v->leaves.ports;
	__sync_fetch_and_add(&v->packets, 1);
	__sync_fetch_and_add(&v->bytes, BE16(ip->len));
	if (udp->checksum) {
		/* If the device finishes the checksum, it adds the ports itself, but not the addresses. */
		__s64 addrs = csum_diff(old.addr, 8, v->leaves.addr, 8, 0);
		__s64 ports = csum_diff(&old.ports, 4, &v->leaves.ports, 4, 0);
		l4_csum_replace(skb, L4_4 + UDP_CSUM, 0, addrs,
				BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0);
		l4_csum_replace(skb, L4_4 + UDP_CSUM, 0, ports, BPF_F_MARK_MANGLED_0);
	}
	if (content == RTP) {
		inspect(skb, &v->audio, &rtp, L4_4 + sizeof(*udp), payload_len);
		if (v->audio.orders & RENUMBER)
			renumber(skb, &v->audio, &rtp, L4_4);
	}

	struct bpf_redir_neigh nh = { .nh_family = AF_INET };

	nh.ipv4_nh = v->via;
	return redirect_neigh(v->oif, &nh, sizeof(nh), 0);
}

INLINE int relay6(struct __sk_buff *skb)
{
	void *data = (void *)(long)skb->data;
	void *end = (void *)(long)skb->data_end;
	struct iphdr6 *ip = data + ETH_LEN;
	struct udphdr *udp = data + L4_6;
	struct value6 *v;
	struct key6 old;
	struct rtphdr rtp = {};
	enum content content = OTHER;
	__u16 payload_len;
	__u32 len;

	if ((void *)(udp + 1) > end)
		return NEXT;
	/* Packets with extension headers are left to the stack. */
	if (ip->next != IPPROTO_UDP)
		return NEXT;
	__builtin_memcpy(old.addr, ip->addr, sizeof(old.addr));
	old.ports = udp->ports;
	v = map_lookup(&m6, &old);
	len = BE16(ip->payload_len) + 40;
	if (!v || len > v->mtu)
		return NEXT;
	payload_len = BE16(udp->len) - sizeof(*udp);
	if (v->is_audio)
		content = classify(skb, &v->audio, &rtp, L4_6 + sizeof(*udp), payload_len);
	if (content == FOR_USERSPACE)
		return NEXT;

	/* Version 6, traffic class, flow label 0. */
	*(__u16 *)&ip->version_class_flow = BE16(0x6000 | v->tos << 4);
	*((__u16 *)&ip->version_class_flow + 1) = 0;
	ip->hop_limit = TTL;
	__builtin_memcpy(ip->addr, v->leaves.addr, sizeof(old.addr));
	udp->ports = v->leaves.ports;
	__sync_fetch_and_add(&v->packets, 1);
	__sync_fetch_and_add(&v->bytes, len);
	if (udp->checksum) {
		__s64 addrs = csum_diff(old.addr, 32, v->leaves.addr, 32, 0);
		__s64 ports = csum_diff(&old.ports, 4, &v->leaves.ports, 4, 0);
		l4_csum_replace(skb, L4_6 + UDP_CSUM, 0, addrs,
				BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0);
		l4_csum_replace(skb, L4_6 + UDP_CSUM, 0, ports, BPF_F_MARK_MANGLED_0);
	}
	if (content == RTP) {
		inspect(skb, &v->audio, &rtp, L4_6 + sizeof(*udp), payload_len);
		if (v->audio.orders & RENUMBER)
			renumber(skb, &v->audio, &rtp, L4_6);
	}

	struct bpf_redir_neigh nh = { .nh_family = AF_INET6 };

	__builtin_memcpy(nh.ipv6_nh, v->via, 16);
	return redirect_neigh(v->oif, &nh, sizeof(nh), 0);
}

SEC("classifier")
int sbc_relay(struct __sk_buff *skb)
{
	int verdict;

	/* Relay only frames addressed to this host: a standby node with the same elements may receive
	 * flooded ones. Tagged frames belong to a VLAN device on top of this one. */
	if (skb->pkt_type != 0 /* PACKET_HOST */ || skb->vlan_present)
		return NEXT;
	switch (skb->protocol) {
	case BE16(ETH_P_IP):
		if (skb->data_end - skb->data < L4_4 + 8)
			pull_data(skb, L4_4 + 8);
		verdict = relay4(skb);
		break;
	case BE16(ETH_P_IPV6):
		if (skb->data_end - skb->data < L4_6 + 8)
			pull_data(skb, L4_6 + 8);
		verdict = relay6(skb);
		break;
	default:
		return NEXT;
	}
	if (verdict == NEXT)
		tail_call(skb, &intake, 0);
	return verdict;
}

/* Helpers such as redirect_neigh require the GPL. */
char _license[] SEC("license") = "GPL";
