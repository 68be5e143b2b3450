// One request of the Calls resource by Twilio's library: BASE ACCOUNT SECRET create|fetch|update SID JSON.
// It prints the call, or the error.
'use strict';

const [base, account, secret, verb, sid, text] = process.argv.slice(2);
const client = require('twilio')(account, secret);
client.api.baseUrl = base;
const fields = JSON.parse(text);
const requests = {
  create: () => client.calls.create(fields),
  fetch: () => client.calls(sid).fetch(),
  update: () => client.calls(sid).update(fields),
};
requests[verb]()
  .then((call) => ({ sid: call.sid, status: call.status, to: call.to, year: call.dateCreated.getFullYear() }))
  .catch((error) => ({ error: error.status, code: error.code }))
  .then((result) => console.log(JSON.stringify(result)));
