"""A caller and a callee that keep calls up with audio, and follow the re-INVITEs of a takeover."""

import re
import secrets
import select
import socket
import struct
import threading
import time

from control_plane import check, wait_for

CALLER, CALLEE = "10.98.0.1", "10.98.0.2"
OUTSIDE_PORT = 5080
FRAME_SECONDS = 0.1
FRAME_SAMPLES = 800


def bound(address, port):
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    udp.bind((address, port))
    return udp


def header(message, name):
    return re.search(rf"(?mi)^{name}: *(.*?)\r$", message)[1]


class Leg:
    """One phone's side of a call."""

    def __init__(self, address, call_id):
        self.address, self.call_id, self.rtp = address, call_id, bound(address, 0)
        self.sent = self.heard = 0
        self.target = self.peer = self.media = self.to = None
        self.routes = []
        self.is_proceeding = self.is_ended = False

    def learn(self, message, source):
        """Takes the remote target and the address for media from a message that has an SDP."""
        if found := re.search(r"(?s)c=IN IP4 (\S+)", message):
            self.media = found[1], int(re.search(r"m=audio (\d+)", message)[1])
            if not message.startswith("ACK"):
                self.target, self.peer = re.search("<(.*?)>", header(message, "Contact"))[1], source

    def message(self, lines, has_sdp):
        sdp = ["v=0", f"o=- 1 1 IN IP4 {self.address}", "s=-", f"c=IN IP4 {self.address}", "t=0 0",
               f"m=audio {self.rtp.getsockname()[1]} RTP/AVP 8", ""]
        body = "\r\n".join(sdp) if has_sdp else ""
        more = [f"Contact: <sip:phone@{self.address}>", "Content-Type: application/sdp"] if has_sdp else []
        return "\r\n".join([*lines, *more, f"Content-Length: {len(body)}", "", body]).encode()

    def request(self, method, cseq):
        """A request of the caller. Its repetitions are equal."""
        return self.message([
            f"{method} {self.target} SIP/2.0", f"Via: SIP/2.0/UDP {CALLER};branch=z9hG4bK{self.call_id}{method}",
            f"From: <sip:100@{CALLER}>;tag=caller", f"To: {self.to}", f"Call-ID: {self.call_id}",
            f"CSeq: {cseq} {method}", "Max-Forwards: 70", *(f"Route: {route}" for route in self.routes)],
            method == "INVITE")

    def answer(self, request):
        copied = re.findall(r"(?mi)^((?:Via|Record-Route|From|Call-ID|CSeq):.*?)\r$", request)
        to = header(request, "To")
        to += "" if "tag=" in to else ";tag=callee"
        return self.message(["SIP/2.0 200 OK", *copied, f"To: {to}"], request.startswith("INVITE"))

    def speak(self):
        if self.media and not self.is_ended:
            self.sent += 1
            head = struct.pack("!BBHII", 0x80, 8, self.sent % 65536, self.sent * FRAME_SAMPLES, self.rtp.fileno())
            self.rtp.sendto(head + b"\xd5" * FRAME_SAMPLES, self.media)


class Phones:
    def __init__(self):
        self.sip = {address: bound(address, 5060) for address in (CALLER, CALLEE)}
        self.legs = {}
        # There is no kube-proxy: for the name of a Service, a function from a Call-ID to the address of a pod.
        self.services = {}
        # The first lines of all final responses that were no success.
        self.refusals = []
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        spoken = 0
        while True:
            legs = {leg.rtp: leg for leg in list(self.legs.values())}
            for udp in select.select([*self.sip.values(), *legs], [], [], FRAME_SECONDS)[0]:
                data, source = udp.recvfrom(65_535)
                if udp in legs:
                    legs[udp].heard += 1
                else:
                    self.receive(udp, data.decode(), source)
            if time.monotonic() >= spoken + FRAME_SECONDS:
                spoken = time.monotonic()
                for leg in legs.values():
                    leg.speak()

    def receive(self, udp, message, source):
        call_id, address = header(message, "Call-ID"), udp.getsockname()[0]
        leg = self.legs.get(call_id) or Leg(address, call_id)
        if message.startswith("INVITE") and "tag=" not in header(message, "To"):
            self.legs[call_id] = leg
        method = header(message, "CSeq").split()[1]
        is_response, is_success = message.startswith("SIP/2.0"), message.startswith("SIP/2.0 200")
        if is_response and not is_success:
            leg.is_proceeding = True
            self.refusals += re.findall(r"\ASIP/2.0 [3-6].*", message)
            return
        leg.learn(message, source)
        leg.is_ended |= method == "BYE"
        if is_response and method == "INVITE":
            leg.to = header(message, "To")
            leg.routes = re.findall("<.*?>", "".join(re.findall(r"(?mi)^Record-Route:.*", message)))[::-1]
            udp.sendto(leg.request("ACK", 1), self.next_hop(leg))
        elif not is_response and method != "ACK":
            udp.sendto(leg.answer(message), source)

    def next_hop(self, leg):
        host, port = leg.peer
        if leg.routes:
            host, port = re.match(r"<sip:(?:.*@)?([^:;>]+):(\d+)", leg.routes[0]).groups()
        return self.services[host](leg.call_id) if host in self.services else host, int(port)

    def repeat(self, leg, method, cseq, is_done):
        request = leg.request(method, cseq)

        def send():
            # RFC 3261 §17.1.1.2: any response ends the repetitions of an INVITE.
            if method != "INVITE" or not leg.is_proceeding:
                self.sip[CALLER].sendto(request, self.next_hop(leg))

        wait_for(f"{method} is answered", lambda: is_done() or send())

    def call(self, address):
        leg = Leg(CALLER, secrets.token_hex(8))
        leg.target, leg.to, leg.peer = f"sip:200@{address}", f"<sip:200@{address}>", (address, OUTSIDE_PORT)
        self.legs[leg.call_id] = leg
        self.repeat(leg, "INVITE", 1, lambda: leg.media)
        return leg

    def carriers(self):
        """The addresses of the pods that have the calls."""
        return {leg.media[0] for leg in self.legs.values()}

    def check_audio(self, when):
        """No call has ended, and each is heard in both directions."""
        wanted = {leg: leg.heard + 10 for leg in self.legs.values()}
        wait_for(f"{when}: audio", lambda: all(leg.is_ended or leg.heard >= count for leg, count in wanted.items()))
        ended = [leg.call_id for leg in wanted if leg.is_ended]
        check(f"{when}: all {len(wanted)} legs are heard", wanted and not ended, ended)

    def hang_up_one(self, leg):
        self.repeat(leg, "BYE", 2, lambda: leg.is_ended)

    def forget_ended(self, calls):
        """This many calls have ended, and no other."""
        wait_for(f"{calls} calls end", lambda: sum(leg.is_ended for leg in self.legs.values()) == 2 * calls)
        self.legs = {call_id: leg for call_id, leg in self.legs.items() if not leg.is_ended}

    def hang_up(self):
        for leg in [leg for leg in self.legs.values() if leg.address == CALLER]:
            self.hang_up_one(leg)
        wait_for("each BYE reaches the callee", lambda: all(leg.is_ended for leg in self.legs.values()))
        self.legs = {}
