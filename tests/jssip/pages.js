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
  let steadyHz = 0;
  // Playing is aborted if the track ends before its first packet.
  const play = (player) => player.play().catch((error) => error.name === 'AbortError' || tell(`error: ${error}`));
  // Both meters pass the main frequency of a stream to `take` four times a second, or 0 for silence.
  const measureLive = (stream, take) => {
    const context = new AudioContext();
    const analyser = new AnalyserNode(context, { fftSize: 8192 });
    context.createMediaStreamSource(stream).connect(analyser);
    const levels = new Float32Array(analyser.frequencyBinCount);
    setInterval(() => {
      analyser.getFloatFrequencyData(levels);
      const peak = levels.indexOf(Math.max(...levels));
      take(levels[peak] > -50 ? peak * context.sampleRate / 8192 : 0);
    }, 250);
  };
  // Firefox starts no AudioContext on a machine without a sound card, but it can record.
  const measureRecorded = async (stream, take) => {
    const decoder = new OfflineAudioContext(1, 1, 48000);
    while (stream.active) {
      const recorder = new MediaRecorder(stream);
      const recorded = new Promise((resolve) => { recorder.ondataavailable = (e) => resolve(e.data); });
      recorder.start();
      setTimeout(() => recorder.stop(), 250);
      const audio = await decoder.decodeAudioData(await (await recorded).arrayBuffer()).catch(() => undefined);
      // The codec distorts both ends of a recording.
      const samples = audio?.getChannelData(0).subarray(2400, -2400) ?? [];
      const rises = [];
      samples.forEach((sample, at) => sample > 0.01 && samples[at - 1] <= 0.01 && rises.push(at));
      take(rises.length > 1 ? (rises.length - 1) * 48000 / (rises.at(-1) - rises[0]) : 0);
    }
  };
  const listen = (track) => {
    const stream = new MediaStream([track]);
    const player = new Audio();
    player.srcObject = stream;
    play(player);
    const measure = navigator.userAgent.includes('Firefox') ? measureRecorded : measureLive;
    let last = 0, times = 0;
    measure(stream, (exactHz) => {
      if (track.readyState === 'ended') return;
      const hz = Math.round(exactHz / 20) * 20;
      times = hz === last ? times + 1 : 0;
      last = hz;
      steadyHz = times >= 2 ? hz : 0;
      if (times >= 4 && hz !== told) tell(`hears ${told = hz} Hz`);
    });
  };
  // Reports the size of the picture once several have arrived.
  const watch = (track) => {
    const player = document.createElement('video');
    player.muted = true;
    player.srcObject = new MediaStream([track]);
    document.body.append(player);
    play(player);
    let pictures = 0;
    const seen = () => {
      if (++pictures === 10) tell(`sees ${player.videoWidth} x ${player.videoHeight}`);
      player.requestVideoFrameCallback(seen);
    };
    player.requestVideoFrameCallback(seen);
  };
  const follow = (connection) => {
    // The event `track` comes again when a call is resumed.
    const tracks = new Set();
    const take = (track) => {
      if (!tracks.has(track)) (track.kind === 'audio' ? listen : watch)(track);
      tracks.add(track);
    };
    connection.getReceivers().forEach((receiver) => receiver.track && take(receiver.track));
    connection.addEventListener('track', (e) => take(e.track));
    connection.addEventListener('connectionstatechange', () => tell(`media ${connection.connectionState}`));
  };

  // Describes the media that has arrived since the last `mark`.
  let marked = new Map();
  const inbound = async (connection) =>
    [...(await connection.getStats()).values()].filter((entry) => entry.type === 'inbound-rtp');
  const mark = async (connection) => {
    marked = new Map((await inbound(connection)).map((stream) => [stream.id, stream]));
  };
  const report = async (connection) => {
    const streams = await inbound(connection);
    const growth = (stream, counter) => Math.max(0, (stream[counter] ?? 0) - (marked.get(stream.id)?.[counter] ?? 0));
    const total = (kind, counter) =>
      streams.filter((stream) => stream.kind === kind).reduce((sum, stream) => sum + growth(stream, counter), 0);
    const active = connection.getTransceivers().filter((each) => ![null, 'stopped'].includes(each.currentDirection));
    const flowing = streams.filter((stream) => growth(stream, 'packetsReceived') > 0);
    // Not every release of Firefox has a `transportId` in its statistics, so the receivers are asked too.
    const transports = [flowing.map((stream) => stream.transportId), active.map((each) => each.receiver.transport)];
    return {
      hz: steadyHz,
      audio_packets: total('audio', 'packetsReceived'),
      pictures: total('video', 'framesDecoded'),
      video_packets: total('video', 'packetsReceived'),
      key_frame_requests: total('video', 'pliCount') + total('video', 'firCount'),
      video_streams: active.filter((each) => each.receiver.track.kind === 'video').length,
      transports: Math.max(...transports.map((list) => new Set(list).size)),
    };
  };

  // An order is `NAME [NUMBER [ARGUMENT]]`. With a number, somebody waits for its result.
  const obey = async (ofStack) => {
    const orders = { ...ofStack, listen: () => { told = 0; } };
    const run = async (name, number, argument) => {
      let result;
      try {
        result = await orders[name](argument) ?? {};
      } catch (error) {
        tell(`error: ${name}: ${error}`);
        result = { error: String(error) };
      }
      if (number) ask(`/result/${number}`, { method: 'POST', body: JSON.stringify(result) });
    };
    for (;;) run(...(await (await ask('/order')).text()).split(' '));
  };
  tell(navigator.userAgent);
  return { tell, aor, media, follow, mark, report, obey: (orders) => void obey(orders).catch(() => {}) };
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
  const pcConfig = { bundlePolicy: options.bundlePolicy, iceServers: options.issued.ice_servers };
  const camera = async () => (await navigator.mediaDevices.getUserMedia({ video: media.video })).getVideoTracks()[0];
  // Answers video that the peer adds with our own. The direction must be set before JsSIP creates the answer.
  const returnVideo = async ({ track, transceiver }) => {
    if (!options.video || track.kind !== 'video' || transceiver.sender.track) return;
    transceiver.direction = 'sendrecv';
    await transceiver.sender.replaceTrack(await camera());
  };
  const handlers = {
    peerconnection: ({ peerconnection }) => {
      follow(peerconnection);
      peerconnection.addEventListener('track', returnVideo);
    },
    'peerconnection:setremotedescriptionfailed': (error) => tell(`error: setRemoteDescription: ${error}`),
    'peerconnection:setlocaldescriptionfailed': (error) => tell(`error: setLocalDescription: ${error}`),
    sdp: (e) => options.printsSdp && tell(`${e.originator} ${e.type}:\n${e.sdp}`),
    hold: (e) => tell(`${e.originator} hold`),
    unhold: (e) => tell(`${e.originator} resume`),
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
  const dial = (user, mediaConstraints) => {
    ua.call(aor(user), { mediaConstraints, pcConfig, eventHandlers: handlers });
  };
  let called = false;
  ua.on('registered', () => {
    tell('registered');
    if (options.peer) send(options.peer, options.text);
    if (options.callee && !called) dial(options.callee, media);
    called = true;
  });
  // As after a change of the network.
  const restart = () => call.renegotiate({ rtcOfferConstraints: { iceRestart: true } }, () => tell('ICE restarted'));
  // Sends a re-INVITE by a method of the session, and waits until its answer is applied. JsSIP ends the call if it fails.
  const reoffer = (method) => new Promise((resolve, reject) => {
    call.once('ended', (e) => reject(new Error(`call ended ${e.cause}`)));
    if (!call[method]({}, () => resolve())) reject(new Error('the call is not ready for an offer'));
  });
  const orders = {
    stop: () => ua.stop(),
    restart,
    call: (user) => dial(user, media),
    'call-without-video': (user) => dial(user, { audio: true, video: false }),
    'hang-up': () => call.terminate(),
    hold: () => reoffer('hold'),
    resume: () => reoffer('unhold'),
    'add-video': async () => {
      call.connection.addTransceiver(await camera());
      await reoffer('renegotiate');
    },
    'remove-video': () => {
      for (const transceiver of call.connection.getTransceivers()) {
        if (transceiver.receiver.track.kind !== 'video') continue;
        transceiver.sender.track?.stop();
        transceiver.stop();
      }
      return reoffer('renegotiate');
    },
    mark: () => mark(call.connection),
    report: () => report(call.connection),
  };
  obey(orders);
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
  obey({ stop: () => phone.unregister().then(() => phone.disconnect()) });
  await phone.connect();
  await phone.register();
  const requestDelegate = { onProgress: ({ message }) => message.body && followOnce() };
  if (options.callee) await phone.call(aor(options.callee), { earlyMedia: true }, { requestDelegate });
}

const common = `const { tell, aor, media, follow, mark, report, obey } = (${helpers})();`;
module.exports = { common, jssip, sipjs };
