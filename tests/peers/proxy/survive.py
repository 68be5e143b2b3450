"""Calls over UDP in every state outlast the death of the node that has proxied them.

Usage: survive.py CALLERS_NAMESPACE CALLEES_NAMESPACE PID. It sets the calls up, kills the process, and ends them.
The proxy has 10.1.0.100 and 10.2.0.100, and routes by the names in ROUTES.
"""

import os
import signal
import sys
from itertools import product

from sip import Agent, Side, expect, like

OUTSIDE, INSIDE = "10.1.0.100", "10.2.0.100"
ROUTES = ["hashed", "turns", "stateless", "parallel"]
FATES = ["caller hangs up", "callee hangs up", "answered", "one is busy", "busy", "cancelled"]

caller = Agent("10.1.0.10", namespace=sys.argv[1])
callees = [Agent("10.2.0.10", port, sys.argv[2]) for port in (5061, 5062)]


def send(agent, message):
    agent.send(message, OUTSIDE if agent is caller else INSIDE)


def through(sender, message, receivers, fits=None):
    """Sends a message until it arrives, as a phone does."""
    what = f"{message.start} of {message.get('call-id')}"
    return expect(what, receivers, fits or like(message, message.status), lambda: send(sender, message))


class Call:
    def __init__(self, route, fate, number):
        self.fate = fate
        self.invite = caller.invite(f"sip:{route}@farm.example", f"{route}-{fate.replace(' ', '-')}-{number}")
        # The INVITE at each callee that rings.
        self.ringing = dict([through(caller, self.invite, callees)])
        if route == "parallel":
            others = [callee for callee in callees if callee not in self.ringing]
            self.ringing.update([expect("the second fork", others, like(self.invite))])
        for callee in self.ringing:
            self.respond(callee, 180)
        self.callee = next(iter(self.ringing))
        if "hangs up" in fate:
            self.answer()

    def respond(self, callee, status):
        response = self.ringing[callee].response(status, callee.address, [f"Contact: <sip:callee@{callee.address}>"])
        return through(callee, response, [caller])[1]

    def answer(self):
        ok = self.respond(self.callee, 200)
        self.sides = [Side.of_caller(caller, ok), Side.of_callee(self.callee, self.ringing[self.callee], ok)]
        through(caller, self.sides[0].request("ACK", 1), [self.callee])

    def fail(self, callee, status):
        """The ACK must have the branch of the INVITE, or the callee would go on repeating its response."""
        ack = self.invite.sibling("ACK", self.respond(callee, status).get("to"))
        got = through(caller, ack, [callee])[1]
        assert got.branches[0] == self.ringing[callee].branches[0], f"the ACK of another INVITE:\n{got}"

    def fail_branch(self, callee, status):
        """The proxy acknowledges the failure of one parallel branch itself."""
        invite = self.ringing.pop(callee)
        ack = through(callee, invite.response(status, callee.address), [callee], like(invite, method="ACK"))[1]
        assert (ack.uri, ack.branches[0]) == (invite.uri, invite.branches[0]), f"not for {invite}:\n{ack}"

    def accept_cancel(self, callee, got):
        invite = self.ringing[callee]
        assert (got.uri, got.branches[0]) == (invite.uri, invite.branches[0]), f"not for {invite}:\n{got}"
        send(callee, got.response(200, callee.address))

    def cancel(self):
        cancel = self.invite.sibling("CANCEL")
        for callee in self.ringing:
            self.accept_cancel(*through(caller, cancel, [callee]))
        expect("the answer to the CANCEL", [caller], like(cancel, 200))
        self.fail(self.callee, 487)

    def go_on(self):
        if self.fate == "cancelled":
            return self.cancel()
        others = [callee for callee in self.ringing if callee is not self.callee]
        if "busy" in self.fate:
            for callee in others:
                self.fail_branch(callee, 486)
        if self.fate == "busy":
            return self.fail(self.callee, 486)
        if "hangs up" not in self.fate:
            self.answer()
        if self.fate == "answered":
            for callee in others:
                self.accept_cancel(*expect("the CANCEL of a fork", [callee], like(self.invite, method="CANCEL")))
                self.fail_branch(callee, 487)
        near, far = self.sides[::-1] if self.fate == "callee hangs up" else self.sides
        for method in ["INVITE", "BYE"]:
            got = through(near.agent, near.request(method), [far.agent])[1]
            through(far.agent, got.response(200, ""), [near.agent])
            if method == "INVITE":
                through(near.agent, near.request("ACK", near.cseq), [far.agent])


calls = [Call(*kind) for kind in product(ROUTES, FATES, range(3))]
assert {call.callee for call in calls if "hashed" in call.invite.uri} == set(callees), "the hash spreads no calls"
os.kill(int(sys.argv[3]), signal.SIGKILL)
print("killed", flush=True)
for agent in [caller, *callees]:
    agent.read()
    agent.inbox.clear()
for call in calls:
    call.go_on()
print(f"{len(calls)} calls went on")
