// SPDX-License-Identifier: GPL-3.0-or-later
//
// The macros and helpers that relay.bpf.c and intake.bpf.c share. They are declared here, so that the
// build needs only the kernel's headers.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))
#define __uint(name, val) int (*name)[val]
#define __type(name, val) typeof(val) *name

#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
#define BE16(x) ((__u16)__builtin_bswap16(x))
#define BE32(x) ((__u32)__builtin_bswap32(x))
#else
#define BE16(x) ((__u16)(x))
#define BE32(x) ((__u32)(x))
#endif

#define NEXT (-1) /* TC_ACT_UNSPEC, TCX_NEXT: pass the packet to the stack */
#define ETH_LEN 14

static void *(*map_lookup)(void *map, const void *key) = (void *)BPF_FUNC_map_lookup_elem;
static long (*load_bytes)(const struct __sk_buff *skb, __u32 offset, void *to,
			  __u64 len) = (void *)BPF_FUNC_skb_load_bytes;
static __u64 (*ktime_get_ns)(void) = (void *)BPF_FUNC_ktime_get_ns;
static void *(*ringbuf_reserve)(void *map, __u64 size, __u64 flags) = (void *)BPF_FUNC_ringbuf_reserve;
static void (*ringbuf_submit)(void *data, __u64 flags) = (void *)BPF_FUNC_ringbuf_submit;

/* Copies `len` bytes of the packet into a buffer of `room` bytes. Returns whether that has worked. */
INLINE int load_bounded(const struct __sk_buff *skb, __u32 offset, void *to, __u64 len,
			const __u32 room)
{
	if (len < 1 || len > room)
		return 0;
	/* The verifier must see both bounds on the register that the helper receives. A compiler may turn
	 * the check above into `len - 1 < room`, from which Linux 6.12 and earlier learn nothing about
	 * `len`. No compiler rewrites assembly, so the bounds are repeated here; they never change `len`. */
	asm volatile("if %[len] <= %[room] goto +1\n"
		     "%[len] = %[room]\n"
		     "if %[len] >= 1 goto +1\n"
		     "%[len] = 1\n"
		     : [len] "+r"(len)
		     : [room] "i"(room));
	return load_bytes(skb, offset, to, len) == 0;
}
