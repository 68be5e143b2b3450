"""A phone with pjsip that registers, writes messages, publishes its presence and watches one buddy.

Arguments: ADDRESS PORT USER PASSWORD REGISTRAR BUDDY ORDERS. Each line that is added to the file ORDERS is
`write URI TEXT`, `away NOTE` or `online`. The script prints what it learns as lines of JSON.
"""

import json
import sys

import pjsua2 as pj

address, port, user, password, registrar, buddy_uri, orders = sys.argv[1:]


def report(**fields):
    print(json.dumps(fields), flush=True)


class Account(pj.Account):
    def onRegState(self, event):
        if event.code == 200:
            print("ready", flush=True)

    def onInstantMessage(self, event):
        report(kind="message", sender=event.fromUri, body=event.msgBody)

    def onInstantMessageStatus(self, event):
        report(kind="status", to=event.toUri, code=event.code)


class Buddy(pj.Buddy):
    def onBuddyState(self):
        info = self.getInfo()
        status = info.presStatus
        report(
            kind="buddy",
            subscription=info.subStateName.lower(),
            online=status.status == pj.PJSUA_BUDDY_STATUS_ONLINE,
            busy=status.activity == pj.PJRPID_ACTIVITY_BUSY,
            note=status.note,
            reason=info.subTermReason,
        )


def buddy_of(uri, is_watched):
    if uri not in buddies:
        settings = pj.BuddyConfig()
        settings.uri = uri
        settings.subscribe = is_watched
        buddies[uri] = Buddy()
        buddies[uri].create(account, settings)
    return buddies[uri]


def obey(word, rest):
    if word == "write":
        uri, _, text = rest.partition(" ")
        message = pj.SendInstantMessageParam()
        message.content = text
        buddy_of(uri, False).sendInstantMessage(message)
        return
    status = pj.PresenceStatus()
    status.status = pj.PJSUA_BUDDY_STATUS_ONLINE
    if word == "away":
        status.activity = pj.PJRPID_ACTIVITY_AWAY
        status.note = rest
    account.setOnlineStatus(status)


endpoint = pj.Endpoint()
endpoint.libCreate()
config = pj.EpConfig()
config.uaConfig.threadCnt = 0
config.uaConfig.mainThreadOnly = True
config.logConfig.consoleLevel = 2
endpoint.libInit(config)
transport = pj.TransportConfig()
transport.port = int(port)
transport.boundAddress = address
endpoint.transportCreate(pj.PJSIP_TRANSPORT_UDP, transport)
endpoint.libStart()
endpoint.audDevManager().setNullDev()

settings = pj.AccountConfig()
settings.idUri = f"sip:{user}@{registrar}"
settings.regConfig.registrarUri = f"sip:{registrar}"
settings.sipConfig.authCreds.append(pj.AuthCredInfo("digest", "*", user, 0, password))
settings.presConfig.publishEnabled = True
account = Account()
account.create(settings)
buddies = {}
obey("online", "")
buddy_of(buddy_uri, True)
with open(orders, encoding="utf-8") as lines:
    while True:
        endpoint.libHandleEvents(20)
        if line := lines.readline().strip():
            word, _, rest = line.partition(" ")
            obey(word, rest)
