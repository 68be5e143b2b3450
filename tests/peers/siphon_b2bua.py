"""The script of siphon-sip in `make bench`: every call goes to SIPp's callee."""

from siphon import b2bua


@b2bua.on_invite
def to_callee(call):
    call.dial("sip:1000@127.0.0.1:7070")
