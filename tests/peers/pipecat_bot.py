"""An echo pipeline of Pipecat, behind TLS. It ends the call at the caller's first DTMF digit.

Usage: pipecat_bot.py ADDRESS PORT CERTIFICATE KEY SECRET

It serves /twilio, where Twilio's library checks the signature, and /vonage. It prints what it learns.
"""

import sys

import uvicorn
from fastapi import FastAPI, WebSocket
from pipecat.frames.frames import EndFrame, InputAudioRawFrame, InputDTMFFrame, OutputAudioRawFrame
from pipecat.pipeline.pipeline import Pipeline
from pipecat.pipeline.runner import PipelineRunner
from pipecat.pipeline.task import PipelineParams, PipelineTask
from pipecat.processors.frame_processor import FrameProcessor
from pipecat.runner.utils import parse_telephony_websocket
from pipecat.serializers.twilio import TwilioFrameSerializer
from pipecat.serializers.vonage import VonageFrameSerializer
from pipecat.transports.websocket.fastapi import FastAPIWebsocketParams, FastAPIWebsocketTransport
from twilio.request_validator import RequestValidator

ADDRESS, PORT, CERTIFICATE, KEY, SECRET = sys.argv[1:]
app = FastAPI()


class Echo(FrameProcessor):
    pipeline_task = None

    async def process_frame(self, frame, direction):
        await super().process_frame(frame, direction)
        if isinstance(frame, InputAudioRawFrame):
            await self.push_frame(OutputAudioRawFrame(frame.audio, frame.sample_rate, 1))
        elif isinstance(frame, InputDTMFFrame):
            print("digit", frame.button.value, flush=True)
            await self.pipeline_task.queue_frame(EndFrame())
        else:
            await self.push_frame(frame, direction)


async def echo(socket, serializer, rate):
    media = FastAPIWebsocketParams(audio_in_enabled=True, audio_out_enabled=True, serializer=serializer)
    transport = FastAPIWebsocketTransport(socket, media)
    stage = Echo()
    stage.pipeline_task = PipelineTask(
        Pipeline([transport.input(), stage, transport.output()]),
        params=PipelineParams(audio_in_sample_rate=rate, audio_out_sample_rate=rate),
    )
    await PipelineRunner(handle_sigint=False).run(stage.pipeline_task)


@app.websocket("/twilio")
async def twilio(socket: WebSocket):
    signature = socket.headers.get("x-twilio-signature", "")
    if not RequestValidator(SECRET).validate(f"wss://{ADDRESS}:{PORT}/twilio", {}, signature):
        await socket.close()
        return
    await socket.accept()
    provider, call = await parse_telephony_websocket(socket)
    print(provider, "call", call["call_id"], "to", call["body"]["to_number"], flush=True)
    params = TwilioFrameSerializer.InputParams(auto_hang_up=False)
    await echo(socket, TwilioFrameSerializer(call["stream_id"], call["call_id"], params=params), 8000)


@app.websocket("/vonage")
async def vonage(socket: WebSocket):
    await socket.accept()
    await echo(socket, VonageFrameSerializer(), 16000)


uvicorn.run(app, host=ADDRESS, port=int(PORT), ssl_certfile=CERTIFICATE, ssl_keyfile=KEY)
