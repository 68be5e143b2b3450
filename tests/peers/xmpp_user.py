"""A user of an XMPP server, with slixmpp. It decides nothing by itself.

Arguments: ADDRESS JID PASSWORD ORDERS. Each line that is added to the file ORDERS is a stanza to send. The
script prints each message and presence that it gets as a line of JSON.
"""

import asyncio
import json
import sys

import slixmpp

address, jid, password, orders = sys.argv[1:]


def report(stanza):
    fields = {"kind": stanza.name, "from": stanza["from"].bare, "type": stanza.xml.get("type", "")}
    if fields["type"] == "error":
        fields["error"] = stanza["error"]["condition"]
    elif stanza.name == "message":
        fields["body"] = stanza["body"]
    else:
        fields |= {"show": stanza["show"], "status": stanza["status"]}
    print(json.dumps(fields), flush=True)


def note(stanza):
    if stanza.name in ("message", "presence"):
        report(stanza)
    return stanza


async def main():
    client = slixmpp.ClientXMPP(jid, password)
    client.enable_direct_tls = client.enable_starttls = False
    client.enable_plaintext = True
    client.plugin["feature_mechanisms"].unencrypted_scram = True
    client.auto_authorize = None
    client.auto_subscribe = False
    client.add_filter("in", note)
    client.connect(address, 5222)
    await client.wait_until("session_start", 60)
    await client.get_roster()
    client.send_presence()
    print("ready", flush=True)
    with open(orders, encoding="utf-8") as lines:
        while True:
            if part := lines.readline():
                client.send_raw(part)
            else:
                await asyncio.sleep(0.02)


asyncio.run(main())
