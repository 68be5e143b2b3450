"""Bots in the shapes of public ones for Twilio that are written in Python: their webhooks, their use of the REST
API, and the way in which they open and end a stream.

Usage: shapes.py ADDRESS CERTIFICATE KEY SECRET API

API replaces https://api.twilio.com. The bots are at port 443, and at 8000 without TLS. Their model greets with a tone,
then echoes the caller, and decides to end the call at a DTMF digit. Each prints what it learns, behind its name.
"""

import asyncio
import base64
import json
import socket
import sys
import uuid
from urllib.parse import parse_qsl, urlencode

import aiohttp
import numpy
import uvicorn
from fastapi import FastAPI, HTTPException, Request, Response, WebSocket, WebSocketDisconnect
from pipecat.audio.utils import create_stream_resampler, pcm_to_ulaw
from pipecat.frames.frames import EndFrame, InputAudioRawFrame, InputDTMFFrame, OutputAudioRawFrame
from pipecat.pipeline.pipeline import Pipeline
from pipecat.pipeline.worker import PipelineParams, PipelineWorker
from pipecat.processors.frame_processor import FrameProcessor
from pipecat.runner.utils import parse_telephony_websocket
from pipecat.serializers.twilio import TwilioFrameSerializer
from pipecat.transports.websocket.fastapi import FastAPIWebsocketParams, FastAPIWebsocketTransport
from pipecat.workers.runner import WorkerRunner
from twilio.request_validator import RequestValidator
from twilio.rest import Client
from twilio.twiml.voice_response import VoiceResponse

ADDRESS, CERTIFICATE, KEY, SECRET, API = sys.argv[1:]
GREETING = (8000 * numpy.sin(2 * numpy.pi * 600 * numpy.arange(8000) / 8000)).astype("<i2").tobytes()
MODEL_OPENS_S = 0.3
app = FastAPI()


def resolve_only_addresses(host, *rest, resolve=socket.getaddrinfo, **named):
    """No library may reach for its default host."""
    socket.inet_aton(host)
    return resolve(host, *rest, **named)


socket.getaddrinfo = resolve_only_addresses


def tell(name, *words):
    print(f"{name}:", *words, flush=True)


def account(name):
    return "AC" + name.encode().hex().zfill(32)


def call_url(name, call):
    return f"{API}/2010-04-01/Accounts/{account(name)}/Calls/{call}.json"


def rest(name):
    login = base64.b64encode(f"{account(name)}:{SECRET}".encode()).decode()
    return aiohttp.ClientSession(headers={"Authorization": f"Basic {login}"})


async def form(request):
    return dict(parse_qsl((await request.body()).decode(), keep_blank_values=True))


def connect(url, before="", after=""):
    text = f'<Response>{before}<Connect><Stream url="{url}"></Stream></Connect>{after}</Response>'
    return Response(f'<?xml version="1.0" encoding="UTF-8"?>\n{text}', media_type="text/xml")


async def messages(stream):
    """Unlike `iter_json`, this goes on after a failed send, up to the last message that has arrived."""
    while (received := await stream.receive())["type"] == "websocket.receive":
        yield json.loads(received["text"])


async def converse(name, stream, frames_in_a_piece=1, marks_each_piece=False):
    """Runs the model until the caller presses a key, and returns `start`; or until the stream stops."""
    start, heard, is_closed = None, b"", False

    async def speak(audio):
        nonlocal is_closed
        if is_closed:
            return
        media = {"payload": base64.b64encode(audio).decode()}
        try:
            await stream.send_json({"event": "media", "streamSid": start["streamSid"], "media": media})
            if marks_each_piece:
                await stream.send_json({"event": "mark", "streamSid": start["streamSid"], "mark": {"name": "piece"}})
        except WebSocketDisconnect:
            # A slow bot still echoes old audio when the call has ended. `stop` waits behind that audio.
            is_closed = True

    async for message in messages(stream):
        if message["event"] == "start":
            start = message["start"]
            tell(name, "start")
            await speak(await pcm_to_ulaw(GREETING, 8000, 8000, create_stream_resampler()))
        elif message["event"] == "media" and message["media"]["track"] == "inbound":
            int(message["media"]["timestamp"])
            heard += base64.b64decode(message["media"]["payload"])
            if len(heard) >= 160 * frames_in_a_piece:
                await speak(heard)
                heard = b""
        elif message["event"] == "dtmf":
            await stream.send_json({"event": "clear", "streamSid": start["streamSid"]})
            return start
        elif message["event"] == "stop":
            tell(name, "stop")
    return None


async def wait_for_stop(name, stream):
    async for message in stream.iter_json():
        if message["event"] == "stop":
            tell(name, "stop")


# Twilio's sample for OpenAI's Realtime API speaks first by TwiML. It accepts at once, and reads later.
@app.api_route("/openai-python", methods=["GET", "POST"])
async def openai_webhook(request: Request):
    reply = VoiceResponse()
    reply.say("Wait.", voice="Google.en-US-Chirp3-HD-Aoede")
    reply.pause(length=1)
    reply.say("Go!", voice="Google.en-US-Chirp3-HD-Aoede")
    reply.connect().stream(url=f"wss://{request.url.hostname}/openai-python/stream")
    return Response(str(reply), media_type="application/xml")


@app.websocket("/openai-python/stream")
async def openai_stream(stream: WebSocket):
    await stream.accept()
    await asyncio.sleep(MODEL_OPENS_S)
    await converse("openai-python", stream, marks_each_piece=True)


# The example of OpenAI's Agents SDK checks both signatures, and accepts once its model is open.
@app.post("/agents-sdk")
async def agents_webhook(request: Request):
    signature = request.headers.get("x-twilio-signature", "")
    if not RequestValidator(SECRET).validate(f"https://{ADDRESS}/agents-sdk", await form(request), signature):
        raise HTTPException(403)
    return connect(f"wss://{ADDRESS}/agents-sdk/stream", before="<Say>You're through.</Say>")


@app.websocket("/agents-sdk/stream")
async def agents_stream(stream: WebSocket):
    signature = stream.headers.get("x-twilio-signature", "")
    if not RequestValidator(SECRET).validate(f"wss://{ADDRESS}/agents-sdk/stream", {}, signature):
        return await stream.close(1008)
    await asyncio.sleep(MODEL_OPENS_S)
    await stream.accept()
    await converse("agents-sdk", stream, frames_in_a_piece=3, marks_each_piece=True)


# Deepgram's sample has fixed TwiML, and works in pieces of 400 ms.
@app.post("/deepgram")
async def deepgram_webhook():
    return connect(f"wss://{ADDRESS}/deepgram/stream", before='<Say language="en">Hello.</Say>')


@app.websocket("/deepgram/stream")
async def deepgram_stream(stream: WebSocket):
    await stream.accept()
    await converse("deepgram", stream, frames_in_a_piece=20)


# Google's app for Gemini Live ends a call by returning from its handler.
@app.post("/gemini")
async def gemini_webhook():
    return connect(f"wss://{ADDRESS}/gemini/stream")


@app.websocket("/gemini/stream")
async def gemini_stream(stream: WebSocket):
    await stream.accept()
    await converse("gemini", stream)


# Vocode's webhook creates a conversation with a URL of its own. It hangs up by the REST API, without a library.
conversations = {}


@app.post("/vocode")
async def vocode_webhook(request: Request):
    fields, conversation = await form(request), uuid.uuid4().hex
    conversations[conversation] = {key: fields[key] for key in ("CallSid", "From", "To")}
    return connect(f"wss://{ADDRESS}/vocode/connect_call/{conversation}")


@app.websocket("/vocode/connect_call/{conversation}")
async def vocode_stream(stream: WebSocket, conversation: str):
    call = conversations.pop(conversation)["CallSid"]
    await stream.accept()
    if await converse("vocode", stream, marks_each_piece=True):
        async with rest("vocode") as api, api.post(call_url("vocode", call), data={"Status": "completed"}) as reply:
            tell("vocode", "the call is", (await reply.json())["status"])
        await wait_for_stop("vocode", stream)


# Bolna calls by Twilio's library. The query of its webhook names the server and the agent.
@app.post("/bolna/call")
def bolna_call(to: str):
    client = Client(account("bolna"), SECRET)
    client.api.base_url = API
    url = f"https://{ADDRESS}/bolna?bolna_host=wss://{ADDRESS}/bolna&{urlencode({'agent_id': 'agent-7'})}"
    return client.calls.create(to=to, from_="2000", url=url, method="POST", record=True).sid


@app.post("/bolna")
async def bolna_webhook(bolna_host: str, agent_id: str):
    reply = VoiceResponse()
    reply.connect().stream(url=f"{bolna_host}/chat/v1/{agent_id}")
    return Response(str(reply), media_type="text/xml")


@app.websocket("/bolna/chat/v1/agent-7")
async def bolna_stream(stream: WebSocket):
    await stream.accept()
    if await converse("bolna", stream, frames_in_a_piece=10, marks_each_piece=True):
        await stream.close()


# Pipecat's example fetches its call, and lets the serializer hang up. The pause would outlast the test's patience.
@app.post("/pipecat")
async def pipecat_webhook():
    return connect(f"wss://{ADDRESS}/pipecat/stream", after='<Pause length="120"/>')


class Model(FrameProcessor):
    worker = None

    async def process_frame(self, frame, direction):
        await super().process_frame(frame, direction)
        if isinstance(frame, InputAudioRawFrame):
            await self.push_frame(OutputAudioRawFrame(frame.audio, frame.sample_rate, 1))
        elif isinstance(frame, InputDTMFFrame):
            await self.worker.queue_frame(EndFrame())
        else:
            await self.push_frame(frame, direction)


@app.websocket("/pipecat/stream")
async def pipecat_stream(stream: WebSocket):
    await stream.accept()
    _, call = await parse_telephony_websocket(stream)
    tell("pipecat", "start")
    async with rest("pipecat") as api, api.get(call_url("pipecat", call["call_id"])) as reply:
        tell("pipecat", "the call is to", (await reply.json())["to"])
    serializer = TwilioFrameSerializer(call["stream_id"], call["call_id"], account("pipecat"), SECRET, base_url=API)
    media = FastAPIWebsocketParams(audio_in_enabled=True, audio_out_enabled=True, serializer=serializer)
    transport, model = FastAPIWebsocketTransport(stream, media), Model()
    model.worker = PipelineWorker(
        Pipeline([transport.input(), model, transport.output()]),
        params=PipelineParams(audio_in_sample_rate=8000, audio_out_sample_rate=8000),
    )
    await model.worker.queue_frame(OutputAudioRawFrame(GREETING, 8000, 1))
    runner = WorkerRunner(handle_sigint=False)
    await runner.add_workers(model.worker)
    await runner.run()


async def serve():
    secure = uvicorn.Config(app, host=ADDRESS, port=443, ssl_certfile=CERTIFICATE, ssl_keyfile=KEY)
    plain = uvicorn.Config(app, host=ADDRESS, port=8000)
    await asyncio.gather(uvicorn.Server(secure).serve(), uvicorn.Server(plain).serve())


asyncio.run(serve())
