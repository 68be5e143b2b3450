"""A charging server of python-diameter, for Rf and Ro. It writes each request as a line of JSON.

It asks an account above 1,000 s for a report, and then aborts its session. It charges a repeated request again,
and lets its sessions fail over.

usage: charging.py NAME ADDRESS PORT NUMBER=SECONDS...
"""

import json
import sys
import threading

from diameter.message import constants
from diameter.message.avp import AvpGrouped
from diameter.message.avp.grouped import FinalUnitIndication, GrantedServiceUnit
from diameter.message.commands import AbortSessionRequest, ReAuthRequest
from diameter.node import Node
from diameter.node.application import SimpleThreadingApplication

GRANT_S = 4
HOST = f"{sys.argv[1]}.billing.example"
balances = {number: int(seconds) for number, seconds in (arg.split("=") for arg in sys.argv[4:])}
lock = threading.Lock()


def flat(avps):
    """All values by the names that the dictionary of python-diameter has for their AVPs."""
    for avp in avps:
        if isinstance(avp, AvpGrouped):
            yield from flat(avp.value)
        else:
            value = avp.value
            yield avp.name, value.decode() if isinstance(value, bytes) else value


def account(app, request):
    with lock:
        print(json.dumps(dict(flat(request.avps)), default=str))
    answer = app.generate_answer(request, result_code=2001)
    answer.accounting_record_type = request.accounting_record_type
    answer.accounting_record_number = request.accounting_record_number
    return answer


def interfere(app, request):
    """Sends Re-Auth after the first request of a session, and Abort-Session after the second."""
    own = AbortSessionRequest() if request.cc_request_number else ReAuthRequest()
    own.session_id = request.session_id
    own.origin_host, own.origin_realm = HOST.encode(), b"billing.example"
    own.destination_host, own.destination_realm = request.origin_host, request.origin_realm
    own.auth_application_id = constants.APP_DIAMETER_CREDIT_CONTROL_APPLICATION
    own.re_auth_request_type = 0
    answer = app.send_request(own)
    with lock:
        print(json.dumps({"command": answer.header.command_code, "result": answer.result_code}))


def credit(app, request):
    number = request.subscription_id[-1].subscription_id_data
    used = sum(unit.cc_time for unit in request.multiple_services_credit_control[0].used_service_unit)
    with lock:
        if number in balances:
            balances[number] -= used
        left = balances.get(number)
        print(json.dumps(dict(flat(request.avps), used=used, left=left), default=str))
    is_last = request.cc_request_type == 3
    result = 5030 if left is None else 4012 if left <= 0 and not is_last else 2001
    answer = app.generate_answer(request, result_code=result)
    answer.cc_request_type = request.cc_request_type
    answer.cc_request_number = request.cc_request_number
    answer.cc_session_failover = constants.E_CC_SESSION_FAILOVER_FAILOVER_SUPPORTED
    if result == 2001 and not is_last:
        is_rich = left > 1_000
        if is_rich:
            threading.Timer(2, interfere, (app, request)).start()
        answer.add_multiple_services_credit_control(
            granted_service_unit=GrantedServiceUnit(cc_time=left if is_rich else min(left, GRANT_S)),
            final_unit_indication=FinalUnitIndication(final_unit_action=0) if left <= GRANT_S else None,
            result_code=2001,
        )
    return answer


node = Node(HOST, "billing.example", ip_addresses=[sys.argv[2]], tcp_port=int(sys.argv[3]))
agent = node.add_peer("aaa://agent.billing.example", "billing.example")
node.add_application(
    SimpleThreadingApplication(
        constants.APP_DIAMETER_BASE_ACCOUNTING, is_acct_application=True, request_handler=account
    ),
    [agent],
)
node.add_application(
    SimpleThreadingApplication(
        constants.APP_DIAMETER_CREDIT_CONTROL_APPLICATION, is_auth_application=True, request_handler=credit
    ),
    [agent],
    ["billing.example", "sbc.example"],
)
node.start()
print("ready")
threading.Event().wait()
