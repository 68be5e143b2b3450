#!/usr/bin/env python3
"""PESQ (ITU-T P.862, narrowband) of transcoded speech on paths with loss, reordering and jitter.

    quality.py TRANSCODER

TRANSCODER is the example `transcode` of media-dsp, which runs the SBC's sorter and transcoder in
virtual time. The figure in brackets is that of the same codecs behind a jitter buffer that is never
too short: libopus at 24 kbit/s and its highest complexity, opencore-amr, and spandsp with its concealment. Both
get the same packets, and the same receiver decodes both. Each cell is a mean over all prompts.

It needs `pesq` and `numpy` from PyPI, and Debian's libspandsp2, AMR and asterisk-core-sounds-en-wav.
SPEECH names another folder with these prompts. It fails if a cell is more than 0.1 below its
reference.
"""

import ctypes
import os
import random
import subprocess
import sys
import wave
from pathlib import Path

import numpy as np
from pesq import pesq

SPEECH = Path(os.environ.get("SPEECH", "/usr/share/asterisk/sounds/en_US_f_Allison"))
PROMPTS = ["demo-congrats", "demo-instruct", "demo-echotest", "demo-moreinfo", "vm-options", "demo-nogo"]
SECONDS = 10
PACKET_MS = 20
FRAME = 160
PAIRS = [("opus", "PCMA"), ("PCMA", "opus"), ("G722", "PCMA"), ("PCMA", "G722"), ("AMR", "PCMA"),
         ("PCMA", "AMR"), ("AMR-WB", "PCMA"), ("PCMA", "AMR-WB")]
# The share of lost packets, the share of those that the next one overtakes, and the jitter in ms.
PATHS = {
    "clean": (0, 0, 0),
    "3 % loss": (0.03, 0, 0),
    "3 % reordered": (0, 0.03, 0),
    "jitter 0-40 ms": (0, 0, 40),
}
OVERTAKEN_MS = 30
TOLERANCE = 0.1

libopus = ctypes.CDLL("libopus.so.0")
spandsp = ctypes.CDLL("libspandsp.so.2")


def create(function, *arguments):
    function.restype = ctypes.c_void_p
    return ctypes.c_void_p(function(*arguments))


def pointer(samples):
    return ctypes.c_void_p(samples.ctypes.data)


class Opus:
    ticks = 960
    VOIP, SET_BITRATE, SET_COMPLEXITY = 2048, 4002, 4010

    def __init__(self):
        self.encoder = create(libopus.opus_encoder_create, 8000, 1, self.VOIP, None)
        libopus.opus_encoder_ctl(self.encoder, self.SET_BITRATE, 24000)
        libopus.opus_encoder_ctl(self.encoder, self.SET_COMPLEXITY, 10)
        self.decoder = create(libopus.opus_decoder_create, 8000, 1, None)

    def encode(self, frame):
        room = ctypes.create_string_buffer(1500)
        length = libopus.opus_encode(self.encoder, pointer(frame), FRAME, room, len(room))
        return room.raw[:length]

    def decode(self, payload):
        frame = np.zeros(FRAME, np.int16)
        libopus.opus_decode(self.decoder, payload, len(payload or b""), pointer(frame), FRAME, 0)
        return frame


class Waveform:
    """A codec of spandsp, with spandsp's concealment."""

    ticks = 160

    def __init__(self):
        self.concealer = create(spandsp.plc_init, None)

    def decode(self, payload):
        frame = np.zeros(FRAME, np.int16) if payload is None else self.samples(payload)
        (spandsp.plc_fillin if payload is None else spandsp.plc_rx)(self.concealer, pointer(frame), FRAME)
        return frame


class Pcma(Waveform):
    def __init__(self):
        super().__init__()
        self.state = create(spandsp.g711_init, None, 0)

    def encode(self, frame):
        room = ctypes.create_string_buffer(FRAME)
        spandsp.g711_encode(self.state, room, pointer(frame), FRAME)
        return room.raw

    def samples(self, payload):
        frame = np.zeros(FRAME, np.int16)
        spandsp.g711_decode(self.state, pointer(frame), payload[:FRAME], min(len(payload), FRAME))
        return frame


class LowPass:
    """Keeps the band below 4 kHz of a stream at 16 kHz."""

    TAPS = 0.48 * np.sinc(0.48 * np.arange(-48, 49)) * np.blackman(97)

    def __init__(self):
        self.former = np.zeros(len(self.TAPS) - 1)

    def __call__(self, samples):
        joined = np.concatenate([self.former, samples])
        self.former = joined[len(samples) :]
        return np.convolve(joined, self.TAPS, "valid").round().clip(-32768, 32767).astype(np.int16)


class G722(Waveform):
    def __init__(self):
        super().__init__()
        self.encoder = create(spandsp.g722_encode_init, None, 64000, 0)
        self.decoder = create(spandsp.g722_decode_init, None, 64000, 0)
        self.up, self.down = LowPass(), LowPass()

    def encode(self, frame):
        wide = self.up(np.kron(frame, [2.0, 0.0]))
        room = ctypes.create_string_buffer(FRAME)
        spandsp.g722_encode(self.encoder, room, pointer(wide), len(wide))
        return room.raw

    def samples(self, payload):
        wide = np.zeros(2 * FRAME, np.int16)
        spandsp.g722_decode(self.decoder, pointer(wide), payload[:FRAME], min(len(payload), FRAME))
        return self.down(wide)[::2].copy()


class Amr:
    """The highest mode of AMR, as one frame in the bandwidth-efficient payload (RFC 4867 §4.3)."""

    ticks, mode, bits = 160, 7, 244
    NO_DATA = 15

    def __init__(self):
        library = ctypes.CDLL("libopencore-amrnb.so.0")
        self.encoder, self.run_encoder = create(library.Encoder_Interface_init, 0), library.Encoder_Interface_Encode
        self.decoder, self.run_decoder = create(library.Decoder_Interface_init), library.Decoder_Interface_Decode

    def encode(self, frame):
        # The encoder changes its samples.
        samples, stored = frame.copy(), np.zeros(64, np.uint8)
        self.run_encoder(self.encoder, self.mode, pointer(samples), pointer(stored), 0)
        bits = np.unpackbits(stored)
        return np.packbits([1, 1, 1, 1, *bits[:6], *bits[8 : 8 + self.bits]]).tobytes()

    def decode(self, payload):
        stored = bytes([self.NO_DATA << 3 | 4])
        if payload is not None:
            bits = np.unpackbits(np.frombuffer(payload, np.uint8))
            stored = np.packbits([*bits[4:10], 0, 0, *bits[10:]]).tobytes()
        frame = np.zeros(self.ticks, np.int16)
        self.run_decoder(self.decoder, stored.ljust(64, b"\0"), pointer(frame), 0)
        return frame


class AmrWb(Amr):
    ticks, mode, bits = 320, 8, 477

    def __init__(self):
        encoder, decoder = ctypes.CDLL("libvo-amrwbenc.so.0"), ctypes.CDLL("libopencore-amrwb.so.0")
        self.encoder, self.run_encoder = create(encoder.E_IF_init), encoder.E_IF_encode
        self.decoder, self.run_decoder = create(decoder.D_IF_init), decoder.D_IF_decode
        self.up, self.down = LowPass(), LowPass()

    def encode(self, frame):
        return super().encode(self.up(np.kron(frame, [2.0, 0.0])))

    def decode(self, payload):
        return self.down(super().decode(payload))[::2].copy()


CODECS = {"opus": Opus, "PCMA": Pcma, "G722": G722, "AMR": Amr, "AMR-WB": AmrWb}


def speech(prompt):
    with wave.open(str(SPEECH / f"{prompt}.wav")) as file:
        samples = np.frombuffer(file.readframes(8000 * SECONDS), np.int16)
    return samples[: len(samples) // FRAME * FRAME]


def encode(codec, samples):
    encoder = CODECS[codec]()
    return [encoder.encode(frame) for frame in samples.reshape(-1, FRAME)]


def decode(codec, payloads, count):
    """The audio of `count` packets. Those that `payloads` lacks are concealed."""
    decoder = CODECS[codec]()
    return np.concatenate([decoder.decode(payloads.get(number)) for number in range(count)])


def arrivals(count, path, seed):
    """The time and number of each packet that arrives, in their order."""
    loss, reordered, jitter_ms = path
    dice = random.Random(seed)
    arrived = []
    for number in range(count):
        delay_ms = OVERTAKEN_MS if dice.random() < reordered else dice.randint(0, jitter_ms)
        if dice.random() >= loss:
            arrived.append((number * PACKET_MS + delay_ms, number))
    return sorted(arrived)


def transcode(transcoder, pair, payloads, arrived):
    """The SBC's payloads by their numbers, and the longest delay of one behind the sender's clock."""
    lines = [[ms, number, number * CODECS[pair[0]].ticks, *payloads[number]] for ms, number in arrived]
    text = "".join(" ".join(map(str, line)) + "\n" for line in lines)
    output = subprocess.run([transcoder, *pair], input=text, stdout=subprocess.PIPE, text=True, check=True)
    sent, delay_ms = {}, 0
    for line in output.stdout.splitlines():
        ms, _, timestamp, *payload = map(int, line.split())
        number = timestamp // CODECS[pair[1]].ticks
        sent[number] = bytes(payload)
        delay_ms = max(delay_ms, ms - number * PACKET_MS)
    return sent, delay_ms


def measure(transcoder, pair, path, seed, samples):
    """PESQ of the SBC and of the reference, and the SBC's longest delay."""
    payloads = encode(pair[0], samples)
    count = len(payloads)
    arrived = arrivals(count, path, seed)
    sent, delay_ms = transcode(transcoder, pair, payloads, arrived)
    buffered = decode(pair[0], {number: payloads[number] for _, number in arrived}, count)
    reference = dict(enumerate(encode(pair[1], buffered)))
    return [pesq(8000, samples, decode(pair[1], packets, count), "nb") for packets in (sent, reference)] + [delay_ms]


def main():
    prompts = [speech(prompt) for prompt in PROMPTS]
    print("| | " + " | ".join(PATHS) + " |\n" + "|---" * (len(PATHS) + 1) + "|")
    delays_ms = dict.fromkeys(PATHS, 0)
    is_good = True
    for pair in PAIRS:
        cells = []
        for name, path in PATHS.items():
            results = np.array([measure(sys.argv[1], pair, path, *prompt) for prompt in enumerate(prompts)])
            ours, reference, _ = results.mean(axis=0)
            delays_ms[name] = max(delays_ms[name], int(results[:, 2].max()))
            is_good &= ours >= reference - TOLERANCE
            cells.append(f"{ours:.2f} ({reference:.2f})")
        print(f"| {' to '.join(pair)} | {' | '.join(cells)} |", flush=True)
    print("| longest delay, with the path's | " + " | ".join(f"{ms} ms" for ms in delays_ms.values()) + " |")
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
