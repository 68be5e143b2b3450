// Bots in the shapes of public ones for Twilio that are written for Node.js. shapes.py has the others, and
// describes their model.
//
// Usage: shapes.js ADDRESS CERTIFICATE KEY SECRET API
//
// API replaces https://api.twilio.com. The bots are at port 8443, and at 8001 without TLS.

const crypto = require('node:crypto');
const dns = require('node:dns');
const fs = require('node:fs');
const http = require('node:http');
const https = require('node:https');
const net = require('node:net');
const twilio = require('twilio');
const { WebSocketServer } = require('ws');

const [ADDRESS, CERTIFICATE, KEY, SECRET, API] = process.argv.slice(2);
const HOST = `${ADDRESS}:8443`;

// No library may reach for its default host.
const lookup = dns.lookup;
dns.lookup = (host, ...rest) => {
  if (!net.isIP(host)) throw new Error(`a library asks for ${host}`);
  return lookup(host, ...rest);
};

// ITU-T G.711.
function ulaw(sample) {
  const size = Math.abs(Math.round(sample)) + 132;
  const segment = Math.floor(Math.log2(size)) - 7;
  return ~((sample < 0 ? 0x80 : 0) | (segment << 4) | ((size >> (segment + 3)) & 15)) & 0xff;
}

const GREETING = Buffer.from(Array.from({ length: 8000 }, (_, at) => ulaw(8000 * Math.sin((2 * Math.PI * 600 * at) / 8000))));
const tell = (name, ...words) => console.log(`${name}:`, ...words);

function client(name) {
  const api = twilio('AC' + Buffer.from(name).toString('hex').padStart(32, '0'), SECRET);
  api.api.baseUrl = API;
  return api;
}

// Runs the model. `on` has a handler for each event that the bot treats in a way of its own.
function converse(name, socket, on = {}) {
  const talk = { isEnding: false, send: (message) => socket.send(JSON.stringify({ streamSid: talk.start.streamSid, ...message })) };
  socket.on('message', (data) => {
    const message = JSON.parse(data);
    if (message.event === 'start') {
      talk.start = message.start;
      if (on.start?.(talk) === false) return socket.close(1008);
      tell(name, 'start');
      talk.send({ event: 'media', media: { payload: GREETING.toString('base64') } });
    } else if (message.event === 'media' && !talk.isEnding) {
      talk.send({ event: 'media', media: { payload: message.media.payload } });
    } else if (message.event === 'dtmf') {
      talk.isEnding = true;
      on.dtmf?.(talk);
    } else if (message.event === 'mark') {
      on.mark?.(talk, message.mark.name);
    } else if (message.event === 'stop') {
      tell(name, 'stop');
    }
  });
}

function connect(path, parameters = {}) {
  const reply = new twilio.twiml.VoiceResponse();
  const stream = reply.connect().stream({ url: `wss://${HOST}${path}` });
  Object.entries(parameters).forEach(([name, value]) => stream.parameter({ name, value }));
  return reply.toString();
}

const pages = {};
const streams = {};

// Twilio's sample for OpenAI's Realtime API writes its TwiML as text, with the host of the request.
pages['/openai-node'] = ({ headers }) => `<?xml version="1.0" encoding="UTF-8"?>
    <Response>
      <Say voice="Google.en-US-Chirp3-HD-Aoede">Wait.</Say>
      <Pause length="1"/>
      <Connect><Stream url="wss://${headers.host}/openai-node/stream" /></Connect>
    </Response>`;
streams['/openai-node/stream'] = (socket) => converse('openai-node', socket);

// OpenAI's demo closes its stream, and has TwiML for the time after it.
pages['/openai-demo'] = () =>
  `<Response><Say>In.</Say><Connect><Stream url="wss://${HOST}/openai-demo/call"/></Connect><Say>Out.</Say></Response>`;
streams['/openai-demo/call'] = (socket) => converse('openai-demo', socket, { dtmf: () => socket.close() });

// call-gpt transfers by new TwiML.
pages['/call-gpt'] = () => connect('/call-gpt/connection');
streams['/call-gpt/connection'] = (socket) =>
  converse('call-gpt', socket, {
    dtmf: ({ start }) => client('call-gpt').calls(start.callSid).update({ twiml: '<Response><Dial>1234</Dial></Response>' }),
  });

// Twilio's sample for Dialogflow waits for its last mark, and hangs up by new TwiML.
pages['/dialogflow'] = () => connect('/dialogflow/media');
streams['/dialogflow/media'] = (socket) =>
  converse('dialogflow', socket, {
    dtmf: (talk) => talk.send({ event: 'mark', mark: { name: 'last' } }),
    mark: ({ start }) => {
      const reply = new twilio.twiml.VoiceResponse();
      reply.hangup();
      return client('dialogflow').calls(start.callSid).update({ twiml: reply.toString() });
    },
  });

// ElevenLabs' example calls out, and passes a whole prompt from the webhook's query to its stream.
const PROMPT = 'Be brief & "kind", Zoë. '.repeat(60);
pages['/elevenlabs/call'] = async ({ query }) => {
  const url = `https://${HOST}/elevenlabs?${new URLSearchParams({ prompt: PROMPT, first_message: 'Hi' })}`;
  return (await client('elevenlabs').calls.create({ from: '2000', to: query.to, url })).sid;
};
pages['/elevenlabs'] = ({ query }) => `\n    ${connect('/elevenlabs/stream', query)}`;
streams['/elevenlabs/stream'] = (socket) =>
  converse('elevenlabs', socket, { start: ({ start }) => start.customParameters.prompt === PROMPT });

// OpenClaw takes only signed webhooks, and streams with the token of their call. It follows the status of its calls.
const tokens = new Map();
pages['/openclaw/call'] = async ({ query }) => {
  const url = `https://${HOST}/openclaw?callId=7`;
  const statusCallbackEvent = ['initiated', 'ringing', 'answered', 'completed'];
  const call = { from: '2000', to: query.to, url, timeout: 30, statusCallback: `${url}&type=status`, statusCallbackEvent };
  return (await client('openclaw').calls.create(call)).sid;
};
pages['/openclaw'] = ({ headers, url, query, form }) => {
  if (!twilio.validateRequest(SECRET, headers['x-twilio-signature'], `https://${HOST}${url}`, form)) {
    throw new Error('the signature is wrong');
  }
  if (query.type === 'status') {
    tell('openclaw', `the ${form.Direction} call is ${form.CallStatus}`);
    return '<Response></Response>';
  }
  tokens.set(form.CallSid, crypto.randomUUID());
  return connect('/openclaw/stream', { token: tokens.get(form.CallSid) });
};
streams['/openclaw/stream'] = (socket) => {
  const patience = setTimeout(() => socket.close(1008), 5000);
  converse('openclaw', socket, {
    start: ({ start }) => {
      clearTimeout(patience);
      return tokens.has(start.callSid) && tokens.get(start.callSid) === start.customParameters.token;
    },
    dtmf: ({ start }) => client('openclaw').calls(start.callSid).update({ status: 'completed' }),
  });
};

// A failure ends the process, with its cause in the output.
async function serve(request, response) {
  const { pathname, searchParams } = new URL(request.url, `https://${HOST}`);
  const form = Object.fromEntries(new URLSearchParams(Buffer.concat(await request.toArray()).toString()));
  const page = await pages[pathname]({ headers: request.headers, url: request.url, query: Object.fromEntries(searchParams), form });
  response.setHeader('Content-Type', 'text/xml').end(page);
}

const server = https.createServer({ cert: fs.readFileSync(CERTIFICATE), key: fs.readFileSync(KEY) }, serve);
new WebSocketServer({ server }).on('connection', (socket, request) => streams[request.url](socket));
server.listen(8443, ADDRESS, () => http.createServer(serve).listen(8001, ADDRESS, () => console.log('listening')));
