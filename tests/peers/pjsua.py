"""A phone with pjsip: calls, plays a tone and records what it hears.

Arguments: ADDRESS PORT TARGET MEDIA TONE HEARD. MEDIA is `sdes` or `dtls` for mandatory SRTP, or the
name of the only codec for plain RTP. SIGUSR1 presses the keys `1155#`, and SIGTERM hangs up.
"""

import signal
import sys

import pjsua2 as pj

address, port, target, media_kind, tone, heard = sys.argv[1:]
stopped = False
presses = []


def stop(*_):
    global stopped
    stopped = True


class Call(pj.Call):
    def onCallState(self, _):
        print("call", self.getInfo().stateText, self.getInfo().lastReason, flush=True)

    def onCallMediaState(self, _):
        # The list belongs to the information and ends with it.
        info = self.getInfo()
        for index, media in enumerate(info.media):
            if media.type == pj.PJMEDIA_TYPE_AUDIO and media.status == pj.PJSUA_CALL_MEDIA_ACTIVE:
                audio = self.getAudioMedia(index)
                player.startTransmit(audio)
                audio.startTransmit(recorder)


signal.signal(signal.SIGTERM, stop)
signal.signal(signal.SIGUSR1, lambda *_: presses.append("1155#"))
endpoint = pj.Endpoint()
endpoint.libCreate()
config = pj.EpConfig()
config.uaConfig.threadCnt = 0
config.uaConfig.mainThreadOnly = True
config.logConfig.consoleLevel = 4
endpoint.libInit(config)
transport = pj.TransportConfig()
transport.port = int(port)
transport.boundAddress = address
endpoint.transportCreate(pj.PJSIP_TRANSPORT_UDP, transport)
endpoint.libStart()
endpoint.audDevManager().setNullDev()

player = pj.AudioMediaPlayer()
player.createPlayer(tone)
recorder = pj.AudioMediaRecorder()
recorder.createRecorder(heard)

settings = pj.AccountConfig()
settings.idUri = f"sip:pjsua@{address}"
kinds = {"sdes": pj.PJMEDIA_SRTP_KEYING_SDES, "dtls": pj.PJMEDIA_SRTP_KEYING_DTLS_SRTP}
if media_kind in kinds:
    settings.mediaConfig.srtpUse = pj.PJMEDIA_SRTP_MANDATORY
    settings.mediaConfig.srtpSecureSignaling = 0
    settings.mediaConfig.srtpOpt.keyings = pj.IntVector([kinds[media_kind]])
else:
    for codec in [codec.codecId for codec in endpoint.codecEnum2()]:
        endpoint.codecSetPriority(codec, 128 if codec.startswith(f"{media_kind}/") else 0)
settings.mediaConfig.transportConfig.boundAddress = address
account = pj.Account()
account.create(settings)
call = Call(account)
call.makeCall(target, pj.CallOpParam(True))
while not stopped:
    endpoint.libHandleEvents(20)
    if presses:
        call.dialDtmf(presses.pop())
endpoint.hangupAllCalls()
while call.isActive():
    endpoint.libHandleEvents(20)
del call, player, recorder, account
endpoint.libDestroy()
