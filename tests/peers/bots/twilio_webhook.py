"""A webhook that checks each signature by Twilio's library: HOST PORT SECRET STREAM-URL.

It prints a line for each request that is signed rightly, and returns a greeting and a stream.
"""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from twilio.request_validator import RequestValidator
from twilio.twiml.voice_response import VoiceResponse

host, port, secret, stream_url = sys.argv[1:]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        form = dict(parse_qsl(body, keep_blank_values=True))
        url = f"http://{self.headers['Host']}{self.path}"
        if not RequestValidator(secret).validate(url, form, self.headers["X-Twilio-Signature"]):
            return self.send_error(403)
        fields = form or dict(parse_qsl(urlsplit(url).query))
        sys.stdout.write(f"{fields['CallSid']} {self.command} {urlsplit(url).path} {fields['CallStatus']}\n")
        sys.stdout.flush()
        twiml = VoiceResponse()
        twiml.say("Hi")
        twiml.connect().stream(url=stream_url).parameter(name="direction", value=fields["Direction"])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(twiml).encode())

    do_GET = do_POST

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer((host, int(port)), Handler)
print("listening", flush=True)
server.serve_forever()
