// The page script of browser.js. `options` stands before these functions, which run in the browser.
'use strict';

// For both stacks: reports events to the terminal, and follows its orders.
function helpers() {
  let line = Promise.resolve();
  // Chromium ends all requests under way when an address of the machine changes.
  const ask = (...request) => fetch(...request).catch(() => new Promise((again) => {
    setTimeout(() => again(ask(...request)), 100);
  }));
  const tell = (words) => { line = line.then(() => ask('/say', { method: 'POST', body: words })); };
  window.onerror = (message) => tell(`error: ${message}`);
  window.onunhandledrejection = (e) => tell(`error: ${e.reason}`);
  const aor = (user) => `sip:${user}@${options.domain}`;
  // A small picture: tests encode and decode several of them on two cores.
  const media = { audio: true, video: options.video && { width: 320, height: 240, frameRate: 10 } };

  // Reports the main frequency of what arrives, whenever it has been another one for a second.
  let told = 0;
  const listen = (track) => {
    const stream = new MediaStream([track]);
    const player = new Audio();
    player.srcObject = stream;
    player.play();
    const context = new AudioContext();
    const analyser = new AnalyserNode(context, { fftSize: 8192 });
    context.createMediaStreamSource(stream).connect(analyser);
    const levels = new Float32Array(analyser.frequencyBinCount);
    let last = 0, times = 0;
    setInterval(() => {
      analyser.getFloatFrequencyData(levels);
      const peak = levels.indexOf(Math.max(...levels));
      const hz = levels[peak] > -50 ? Math.round(peak * context.sampleRate / 8192 / 20) * 20 : 0;
      times = hz === last ? times + 1 : 0;
      last = hz;
      if (times >= 4 && hz !== told) tell(`hears ${told = hz} Hz`);
    }, 250);
  };
  // Reports the size of the picture once several have arrived.
  const watch = (track) => {
    const player = document.createElement('video');
    player.muted = true;
    player.srcObject = new MediaStream([track]);
    document.body.append(player);
    player.play();
    let pictures = 0;
    const seen = () => {
      if (++pictures === 10) tell(`sees ${player.videoWidth} x ${player.videoHeight}`);
      player.requestVideoFrameCallback(seen);
    };
    player.requestVideoFrameCallback(seen);
  };
  const follow = (connection) => {
    const take = (track) => (track.kind === 'audio' ? listen : watch)(track);
    connection.getReceivers().forEach((receiver) => receiver.track && take(receiver.track));
    connection.addEventListener('track', (e) => take(e.track));
    connection.addEventListener('connectionstatechange', () => tell(`media ${connection.connectionState}`));
  };
  const obey = async (stop, restart) => {
    const orders = { stop, restart, listen: () => { told = 0; } };
    for (;;) orders[await (await ask('/order')).text()]();
  };
  tell(navigator.userAgent);
  return { tell, aor, media, follow, obey: (...orders) => void obey(...orders).catch(() => {}) };
}

function jssip() {
  const ua = new JsSIP.UA({
    sockets: [new JsSIP.WebSocketInterface(options.url)],
    uri: aor(options.user),
    authorization_user: options.issued.name,
    password: options.issued.password ?? options.password,
    register_expires: 120,
  });
  ua.on('connected', () => tell('connected'));
  ua.on('disconnected', (e) => tell(`disconnected ${e.reason || e.code || ''}`));
  ua.on('registrationFailed', (e) => tell(`registration failed ${e.cause}`));
  ua.on('unregistered', () => tell('unregistered'));
  ua.on('newMessage', (e) => {
    if (e.originator !== 'remote') return;
    tell(`message from ${e.request.from.uri.user}: ${e.request.body}`);
    e.message.accept();
  });
  // Streams that have no port of their own are declined, so video needs another policy.
  const pcConfig = options.video ? {} : { bundlePolicy: 'max-bundle' };
  pcConfig.iceServers = options.issued.ice_servers;
  const handlers = {
    peerconnection: (e) => follow(e.peerconnection),
    confirmed: () => tell('call answered'),
    failed: (e) => tell(`call failed ${e.cause}`),
    ended: (e) => tell(`call ended ${e.cause}`),
    reinvite: () => tell('call renegotiated'),
  };
  let call;
  ua.on('newRTCSession', ({ originator, session }) => {
    call = session;
    if (originator !== 'remote') return;
    for (const [name, handler] of Object.entries(handlers)) session.on(name, handler);
    session.answer({ mediaConstraints: media, pcConfig });
  });
  const send = (to, words) => ua.sendMessage(aor(to), words, {
    eventHandlers: {
      succeeded: () => tell('message sent'),
      failed: (e) => tell(`message failed ${e.cause}`),
    },
  });
  let called = false;
  ua.on('registered', () => {
    tell('registered');
    if (options.peer) send(options.peer, options.text);
    if (options.callee && !called) {
      ua.call(aor(options.callee), { mediaConstraints: media, pcConfig, eventHandlers: handlers });
    }
    called = true;
  });
  // As after a change of the network.
  const restart = () => call.renegotiate({ rtcOfferConstraints: { iceRestart: true } }, () => tell('ICE restarted'));
  obey(() => ua.stop(), restart);
  ua.start();
}

async function sipjs(Web) {
  // Early media or the answer brings the connection.
  let connection;
  const followOnce = () => {
    const now = phone.session.sessionDescriptionHandler.peerConnection;
    if (now !== connection) follow(connection = now);
  };
  const phone = new Web.SimpleUser(options.url, {
    aor: aor(options.user),
    media: { constraints: media },
    userAgentOptions: {
      authorizationUsername: options.user,
      authorizationPassword: options.password,
      logLevel: 'error',
    },
    delegate: {
      onCallReceived: () => phone.answer(),
      onCallAnswered: () => {
        tell('call answered');
        followOnce();
      },
      onCallHangup: () => tell('call ended'),
      onRegistered: () => tell('registered'),
      onUnregistered: () => tell('unregistered'),
      onServerDisconnect: (error) => tell(`disconnected ${error || ''}`),
    },
  });
  obey(() => phone.unregister().then(() => phone.disconnect()));
  await phone.connect();
  await phone.register();
  const requestDelegate = { onProgress: ({ message }) => message.body && followOnce() };
  if (options.callee) await phone.call(aor(options.callee), { earlyMedia: true }, { requestDelegate });
}

const common = `const { tell, aor, media, follow, obey } = (${helpers})();`;
module.exports = { common, jssip, sipjs };
