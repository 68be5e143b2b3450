"""An HSS for one S-CSCF: Cx (3GPP TS 29.229) with SIP digest, at 10.2.0.10:3868.

The subscriber 00101000000000N has the password "secret", the barred identity of that IMSI, and the number
+493011N as SIP and tel URI. SIGUSR1 ends the registration of subscriber 1.
"""

import hashlib
import signal
import socket
import struct

HOST, REALM = "10.2.0.10", "core.example"
TGPP, CX = 10415, 16777216
CAPABILITIES, WATCHDOG = 257, 280
SERVER_ASSIGNMENT, MULTIMEDIA_AUTH, REGISTRATION_TERMINATION = 301, 303, 304
REQUEST = 0x80
USER_NAME, SESSION_ID, PUBLIC_IDENTITY = 1, 263, 601


def avp(code, value, vendor=0):
    if isinstance(value, int):
        value = struct.pack("!I", value)
    elif isinstance(value, str):
        value = value.encode()
    rest = (struct.pack("!I", vendor) if vendor else b"") + value
    flags = 0xC0 if vendor else 0x40
    return struct.pack("!II", code, flags << 24 | 8 + len(rest)) + rest + bytes(-len(rest) % 4)


def avps(data):
    found = {}
    while data:
        code, word = struct.unpack("!II", data[:8])
        length = word & 0xFFFFFF
        found[code] = data[12 if word >> 31 else 8 : length]
        data = data[length + -length % 4 :]
    return found


ORIGIN = avp(264, HOST) + avp(296, REALM)
APPLICATION = avp(260, avp(266, TGPP) + avp(258, CX))


def message(flags, command, ids, body):
    return struct.pack("!II", 1 << 24 | 20 + len(body), flags << 24 | command) + ids + body


def identities(private):
    imsi = private.split("@")[0]
    number = f"+493011{imsi[-1]}"
    return [f"sip:{imsi}@{REALM}", f"sip:{number}@{REALM}", f"tel:{number}"]


def profile(private):
    public = "".join(
        f"<PublicIdentity><BarringIndication>{int(place == 0)}</BarringIndication>"
        f"<Identity>{identity}</Identity></PublicIdentity>"
        for place, identity in enumerate(identities(private))
    )
    return (
        f"<IMSSubscription><PrivateID>{private}</PrivateID>"
        f"<ServiceProfile>{public}</ServiceProfile></IMSSubscription>"
    )


def answer(command, asked):
    session = avp(SESSION_ID, asked[SESSION_ID]) if SESSION_ID in asked else b""
    body = session + avp(268, 2001) + ORIGIN
    private = asked.get(USER_NAME, b"").decode()
    if command == CAPABILITIES:
        address = avp(257, b"\0\1" + socket.inet_aton(HOST))
        return body + address + avp(266, TGPP) + avp(269, "hss") + APPLICATION
    if command == MULTIMEDIA_AUTH:
        ha1 = hashlib.md5(f"{private}:{REALM}:secret".encode()).hexdigest()
        digest = avp(635, avp(104, REALM) + avp(110, "auth") + avp(121, ha1), TGPP)
        item = avp(612, avp(608, "SIP Digest", TGPP) + digest, TGPP)
        names = avp(USER_NAME, private) + avp(PUBLIC_IDENTITY, asked[PUBLIC_IDENTITY], TGPP)
        return body + APPLICATION + names + avp(607, 1, TGPP) + item
    if command == SERVER_ASSIGNMENT:
        charging = avp(618, avp(621, "aaa://10.2.0.7", TGPP), TGPP)
        return body + APPLICATION + avp(USER_NAME, private) + avp(606, profile(private), TGPP) + charging
    return body


def terminate(connection):
    private = f"001010000000001@{REALM}"
    body = avp(SESSION_ID, f"{HOST};1;1") + APPLICATION + avp(277, 1) + ORIGIN
    body += avp(293, f"scscf.{REALM}") + avp(283, REALM) + avp(USER_NAME, private)
    body += avp(PUBLIC_IDENTITY, identities(private)[1], TGPP) + avp(615, avp(616, 0, TGPP), TGPP)
    connection.sendall(message(REQUEST, REGISTRATION_TERMINATION, struct.pack("!III", CX, 1, 1), body))


def main():
    connection, _ = socket.create_server((HOST, 3868)).accept()
    signal.signal(signal.SIGUSR1, lambda *_: terminate(connection))
    stream = connection.makefile("rb")
    while head := stream.read(20):
        body = stream.read(int.from_bytes(head[1:4], "big") - 20)
        command = int.from_bytes(head[5:8], "big")
        if head[4] & REQUEST:
            connection.sendall(message(head[4] & 0x40, command, head[8:], answer(command, avps(body))))
        # The peer answers a watchdog only once it has opened the connection.
        if command == CAPABILITIES:
            connection.sendall(message(REQUEST, WATCHDOG, struct.pack("!III", 0, 2, 2), ORIGIN))
        print("ready" if command == WATCHDOG else f"command {command}", flush=True)


if __name__ == "__main__":
    main()
