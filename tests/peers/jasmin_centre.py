"""Jasmin as the SBC's message centre, with `message_centre.py` as the carrier behind it.

It needs RabbitMQ and Redis on the loopback address, and listens on port 2775. Its receipts are `data_sm`.

usage: jasmin_centre.py FOLDER CARRIER_ADDRESS CARRIER_PORT
"""

import os
import socket
import sys
from pathlib import Path

folder, carrier, carrier_port = sys.argv[1:]
# Jasmin reads these when it is imported.
os.environ.update(ROOT_PATH=folder, CONFIG_PATH=folder, LOG_PATH=folder)

import txamqp  # noqa: E402
from jasmin.bin.jasmind import JasminDaemon, Options  # noqa: E402
from twisted.internet import reactor, threads  # noqa: E402

CONFIG = f"""
[amqp-broker]
spec = {Path(txamqp.__file__).parent}/specs/standard/amqp0-9-1.stripped.xml
[jcli]
authentication = False
[dlr-thrower]
dlr_pdu = data_sm
[dlr]
dlr_lookup_retry_delay = 1
dlr_lookup_max_retries = 20
"""
# The carrier gives an id in hexadecimal, and names it in decimal in the receipt.
FORMS = [
    ["group -a", "gid customers"],
    ["user -a", "uid sbc", "gid customers", "username sbc", "password secret"],
    [
        "smppccm -a",
        "cid carrier",
        f"host {carrier}",
        f"port {carrier_port}",
        "username sbc",
        "password secret",
        "submit_throughput 0",
        "dlr_msgid 1",
    ],
    ["mtrouter -a", "type DefaultRoute", "connector smppc(carrier)", "rate 0"],
    ["morouter -a", "type DefaultRoute", "connector smpps(sbc)"],
]


def configure():
    """Fills in the forms of Jasmin's console."""
    with socket.create_connection(("127.0.0.1", 8990), timeout=30) as console:

        def order(lines):
            console.sendall("".join(f"{line}\r\n" for line in lines).encode())
            said = b""
            while b"Successfully" not in said:
                said += console.recv(4096) or sys.exit(f"the console has ended: {said!r}")

        for form in FORMS:
            order([*form, "ok"])
        order(["smppccm -1 carrier"])
    print("ready")


def fail(failure):
    print(failure.getTraceback())
    reactor.stop()


Path(folder, "jasmin.cfg").write_text(CONFIG)
options = Options()
options.parseOptions(["--disable-http-api", "--enable-dlr-thrower", "--enable-dlr-lookup"])
started = JasminDaemon(options).start()
started.addCallback(lambda _: threads.deferToThread(configure)).addErrback(fail)
reactor.run()
