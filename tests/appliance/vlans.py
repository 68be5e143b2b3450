"""Ends the VLANs 10 and 20 of a trunk port, because the kernel that runs the test may have no VLAN devices.

Copies frames between the tap device `trunk` and the tap devices `untagged`, `vlan10` and `vlan20`, which must exist.
The devices have no offloads, so a capture on `trunk` shows each frame as a cable would carry it.
"""

import fcntl
import os
import select
import struct

TUNSETIFF = 0x400454CA
IFF_TAP, IFF_NO_PI = 0x0002, 0x1000
DOT1Q = b"\x81\x00"


def attach(name):
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return device


def main():
    trunk, untagged = attach("trunk"), attach("untagged")
    vlans = {number: attach(f"vlan{number}") for number in (10, 20)}
    tags = {untagged: b""} | {device: DOT1Q + number.to_bytes(2) for number, device in vlans.items()}
    print("ready", flush=True)
    while True:
        for device in select.select([trunk, *tags], [], [])[0]:
            frame = os.read(device, 65536)
            if device != trunk:
                os.write(trunk, frame[:12] + tags[device] + frame[12:])
            elif frame[12:14] != DOT1Q:
                os.write(untagged, frame)
            elif (number := int.from_bytes(frame[14:16]) & 0xFFF) in vlans:
                os.write(vlans[number], frame[:12] + frame[16:])


main()
