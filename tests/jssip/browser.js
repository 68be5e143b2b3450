// A web phone in a real browser: serves a page with JsSIP or SIP.js from loopback, opens it in headless
// Chromium or Firefox and prints what the page says. Arguments: URL USER PASSWORD [PEER [TEXT]]; in the environment:
//   PHONE_BROWSER `chromium` or `firefox`
//   PHONE_SPKI    the SHA-256 of the public key of the SBC's certificate in Base64 (Chromium)
//   PHONE_CA      the file of the SBC's certificate (Firefox)
//   PHONE_PORT    the page's port
//   PHONE_STACK   `jssip` or `sipjs`
//   PHONE_DOMAIN  the domain of all users
//   PHONE_CALL    a user to call
//   PHONE_TONE    a WAV file to play into calls (Chromium)
//   PHONE_HZ      the frequency of a tone to play into calls (Firefox)
//   PHONE_VIDEO   not empty: calls have video, too
//   PHONE_BUNDLE  the bundle policy; by default `balanced` with video, else `max-bundle` (JsSIP)
//   PHONE_SDP     not empty: prints each offer and answer (JsSIP)
//   PHONE_ISSUED  the SBC's reply with credentials and TURN servers, in place of PASSWORD (JsSIP)
// Incoming calls are answered.
// SIGUSR2 makes the page report again what it hears, SIGHUP restarts ICE (JsSIP), SIGTERM unregisters and ends the
// browser. `GET /do/ORDER[/USER]` on the page's port runs one of the `orders` of pages.js, and returns its result in JSON.
'use strict';
const fs = require('fs');
const http = require('http');
const path = require('path');
const { spawn } = require('child_process');
const { createRequire } = require('module');
const launchers = require('./launchers.js');
const { common, jssip, sipjs } = require('./pages.js');

const [url, user, password, peer = '', text = ''] = process.argv.slice(2);
const port = Number(process.env.PHONE_PORT || 8080);
const domain = process.env.PHONE_DOMAIN || 'example.com';
const callee = process.env.PHONE_CALL || '';
const video = Boolean(process.env.PHONE_VIDEO);
const bundlePolicy = process.env.PHONE_BUNDLE || (video ? 'balanced' : 'max-bundle');
const printsSdp = Boolean(process.env.PHONE_SDP);
const issued = JSON.parse(process.env.PHONE_ISSUED || '{}');
const stack = process.env.PHONE_STACK || 'jssip';
const say = (line) => console.log(line);

// The modules of JsSIP as one script: each in a function, by its path.
function bundle(entry) {
  const modules = new Map();
  const add = (file) => {
    if (modules.has(file)) return;
    const source = fs.readFileSync(file, 'utf8');
    if (file.endsWith('.json')) return void modules.set(file, { body: `module.exports = ${source}`, names: {} });
    const module = { body: source, names: {} };
    modules.set(file, module);
    for (const [, name] of source.matchAll(/\brequire\(['"]([^'"]+)['"]\)/g)) {
      // `events/` finds the package where node.js has a module of its own of that name.
      let found = createRequire(file).resolve(name === 'events' ? 'events/' : name);
      if (found.endsWith('debug/src/index.js')) found = found.replace('index.js', 'browser.js');
      module.names[name] = found;
      add(found);
    }
  };
  add(entry);
  const each = [...modules].map(([file, { body, names }]) =>
    `${JSON.stringify(file)}: [function (module, exports, require) {${body}\n}, ${JSON.stringify(names)}]`);
  return `const modules = {${each.join(',\n')}};
const process = { env: {} }, loaded = {};
function load(file) {
  if (loaded[file]) return loaded[file].exports;
  const module = loaded[file] = { exports: {} };
  const [body, names] = modules[file];
  body(module, module.exports, (name) => load(names[name]));
  return module.exports;
}
const JsSIP = load(${JSON.stringify(entry)});`;
}

const scripts = {
  jssip: () => `<script>${common}\n${bundle(createRequire(__filename).resolve('jssip'))}\n(${jssip})();</script>`,
  // A change of the machine's addresses may keep the browser from loading a module.
  sipjs: () => `<script>${common}</script><script type="module" onerror="location.reload()">
import { Web } from '/sip.js/lib/index.js';
(${sipjs})(Web);</script>`,
};
const options = { url, user, password, peer, text, callee, domain, video, bundlePolicy, printsSdp, issued };
const page = `<!doctype html><meta charset="utf-8"><title>phone</title><script>
const options = ${JSON.stringify(options)};</script>
${scripts[stack]()}`;

// The page waits for orders with a request that is answered when there is one.
let waiting;
const orders = [];
const order = (...words) => {
  orders.push(...words);
  if (!waiting || !orders.length) return;
  waiting.end(orders.shift());
  waiting = undefined;
};
// The responses to `/do/`, by the number of their order, until the page has posted the result.
const pending = new Map();
let lastNumber = 0;
const receive = (request, response, take) => {
  let body = '';
  request.on('data', (part) => { body += part; });
  request.on('end', () => { take(body); response.end(); });
};
const server = http.createServer((request, response) => {
  const [, resource, first, second = ''] = request.url.split('/');
  if (request.url === '/say') {
    receive(request, response, say);
  } else if (resource === 'do') {
    pending.set(String(++lastNumber), response);
    order(`${first} ${lastNumber} ${second}`);
  } else if (resource === 'result') {
    receive(request, response, (result) => {
      pending.get(first)?.end(result);
      pending.delete(first);
    });
  } else if (request.url === '/order') {
    waiting = response;
    order();
  } else if (request.url === '/') {
    response.setHeader('Content-Type', 'text/html');
    response.end(page);
  } else if (/^\/sip\.js\/lib\/[\w./-]+\.js$/.test(request.url) && !request.url.includes('..')) {
    // SIP.js consists of modules that the browser loads by itself.
    response.setHeader('Content-Type', 'text/javascript');
    fs.createReadStream(path.join(__dirname, 'node_modules', request.url)).pipe(response);
  } else {
    response.statusCode = 404;
    response.end();
  }
});

server.listen(port, '127.0.0.1', () => {
  const home = fs.mkdtempSync(path.join(process.cwd(), 'web-phone-'));
  // The browser goes when this process does, however it goes.
  const command = launchers[process.env.PHONE_BROWSER || 'chromium'](home, new URL(url));
  const browser = spawn('setpriv', ['--pdeathsig', 'KILL', ...command, `http://127.0.0.1:${port}/`],
    { stdio: ['ignore', 'inherit', 'inherit'], env: { ...process.env, HOME: home } });
  browser.on('exit', (code, signal) => {
    say(`browser ended ${code ?? signal}`);
    fs.rmSync(home, { recursive: true, force: true, maxRetries: 10 });
    process.exit(0);
  });
  process.on('SIGUSR2', () => order('listen'));
  process.on('SIGHUP', () => order('restart'));
  process.on('SIGTERM', () => {
    order('stop');
    setTimeout(() => browser.kill('SIGTERM'), 1500);
  });
});
