"""One request of the Calls resource by Twilio's library: BASE ACCOUNT SECRET create|fetch|update SID JSON.

The names of the fields are those of Twilio's library for Node.js. It prints the call, or the error.
"""

import json
import re
import sys

from twilio.base.exceptions import TwilioRestException
from twilio.rest import Client

base, account, secret, verb, sid, fields = sys.argv[1:]
fields = {re.sub("[A-Z]", r"_\g<0>", name).lower(): value for name, value in json.loads(fields).items()}
client = Client(account, secret)
client.api.base_url = base
try:
    if verb == "create":
        call = client.calls.create(from_=fields.pop("from"), **fields)
    else:
        call = getattr(client.calls(sid), verb)(**fields)
    print(json.dumps({"sid": call.sid, "status": call.status, "to": call.to, "year": call.date_created.year}))
except TwilioRestException as error:
    print(json.dumps({"error": error.status, "code": error.code}))
