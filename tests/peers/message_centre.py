"""A message centre with the SMPP codec of Jasmin (smpp.pdu3) and the alphabet of gsm0338.

It writes each bind and each whole message as a line of JSON, and sends every text back from its recipient.
A number that ends in 404 cannot be reached, one that ends in 000 is refused, and every fifth part is
throttled.

usage: message_centre.py ADDRESS PORT TLS_PORT CERTIFICATE KEY
"""

import io
import json
import socketserver
import ssl
import sys
import threading

import gsm0338  # noqa: F401 (registers the codec)
from smpp.pdu import operations, pdu_types
from smpp.pdu.pdu_encoding import PDUEncoder

Status = pdu_types.CommandStatus
ENCODER = PDUEncoder()
UDHI = pdu_types.EsmClassGsmFeatures.UDHI_INDICATOR_SET
# These outlast a connection, as they do in a real centre.
parts = {}
unacknowledged = {}
counts = {"submits": 0, "sequence": 0}


def esm_class(kind, features=()):
    return pdu_types.EsmClass(pdu_types.EsmClassMode.DEFAULT, kind, list(features))


class Session(socketserver.StreamRequestHandler):
    def send(self, pdu):
        self.wfile.write(ENCODER.encode(pdu))

    def deliver(self, to_answer, data, **params):
        counts["sequence"] += 1
        pdu = operations.DeliverSM(
            counts["sequence"],
            source_addr=to_answer["destination_addr"],
            source_addr_ton=to_answer["dest_addr_ton"],
            destination_addr=to_answer["source_addr"],
            dest_addr_ton=to_answer["source_addr_ton"],
            short_message=data,
            **params,
        )
        unacknowledged[pdu.seqNum] = pdu
        self.send(pdu)

    def echo(self, message, data):
        """Sends the parts in reverse, with a reference of 16 bits, and cuts characters in two."""
        pieces = [data[at : at + 131] for at in range(0, len(data), 131)]
        for number, piece in reversed(list(enumerate(pieces, 1))):
            header = bytes([6, 8, 4, 1, counts["submits"] % 256, len(pieces), number])
            kind = esm_class(pdu_types.EsmClassType.DEFAULT, [UDHI])
            self.deliver(message, header + piece, esm_class=kind, data_coding=message["data_coding"])

    def submit(self, pdu):
        message = pdu.params
        to = message["destination_addr"].decode()
        counts["submits"] += 1
        if counts["submits"] % 5 == 0 or to.endswith("000"):
            status = Status.ESME_RINVDSTADR if to.endswith("000") else Status.ESME_RTHROTTLED
            return self.send(operations.SubmitSMResp(pdu.seqNum, status=status))
        number = 1000 + counts["submits"]
        self.send(operations.SubmitSMResp(pdu.seqNum, message_id=f"{number:X}"))
        data, reference, total, place = message["short_message"], None, 1, 1
        if UDHI in message["esm_class"].gsmFeatures:
            (reference, total, place), data = data[3:6], data[6:]
        known = parts.setdefault((to, reference), {})
        known[place] = data
        if len(known) < total:
            return None
        data = b"".join(piece for _, piece in sorted(parts.pop((to, reference)).items()))
        is_ucs2 = message["data_coding"].schemeData == pdu_types.DataCodingDefault.UCS2
        text = data.decode("utf-16-be" if is_ucs2 else "gsm03.38")
        print(json.dumps({"to": to, "text": text, "parts": total, "ucs2": is_ucs2}))
        state = "UNDELIV" if to.endswith("404") else "DELIVRD"
        receipt = f"id:{number:010} sub:001 dlvrd:001 stat:{state} err:000 text:".encode()
        self.deliver(message, receipt, esm_class=esm_class(pdu_types.EsmClassType.SMSC_DELIVERY_RECEIPT))
        return self.echo(message, data) if state == "DELIVRD" else None

    def handle(self):
        while length := self.rfile.read(4):
            pdu = ENCODER.decode(io.BytesIO(length + self.rfile.read(int.from_bytes(length) - 4)))
            if isinstance(pdu, operations.BindTransceiver):
                is_known = (pdu.params["system_id"], pdu.params["password"]) == (b"sbc", b"secret")
                status = Status.ESME_ROK if is_known else Status.ESME_RINVPASWD
                self.send(operations.BindTransceiverResp(pdu.seqNum, status=status, system_id="centre"))
                if is_known:
                    print(json.dumps({"bind": self.client_address[0]}))
                    for waiting in list(unacknowledged.values()):
                        self.send(waiting)
            elif isinstance(pdu, operations.SubmitSM):
                self.submit(pdu)
            elif isinstance(pdu, operations.DeliverSMResp) and pdu.status == Status.ESME_ROK:
                unacknowledged.pop(pdu.seqNum, None)
            elif isinstance(pdu, operations.EnquireLink):
                self.send(operations.EnquireLinkResp(pdu.seqNum))


plain, secure = (socketserver.ThreadingTCPServer((sys.argv[1], int(port)), Session) for port in sys.argv[2:4])
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(*sys.argv[4:6])
secure.socket = context.wrap_socket(secure.socket, server_side=True)
threading.Thread(target=secure.serve_forever).start()
print("ready")
plain.serve_forever()
