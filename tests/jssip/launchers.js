// The command lines of the browsers of browser.js, without the page's URL. Each function takes an empty folder for the
// profile, and the URL of the SBC. The head of browser.js explains the variables.
'use strict';
const { X509Certificate } = require('crypto');
const fs = require('fs');
const path = require('path');

function chromium(home) {
  const tone = process.env.PHONE_TONE;
  return ['chromium', '--headless', '--no-sandbox', '--disable-gpu',
    '--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update',
    '--disable-sync', '--disable-dev-shm-usage', '--autoplay-policy=no-user-gesture-required',
    '--use-fake-device-for-media-stream', '--use-fake-ui-for-media-stream',
    ...(tone ? [`--use-file-for-fake-audio-capture=${tone}`] : []), `--user-data-dir=${home}`,
    `--ignore-certificate-errors-spki-list=${process.env.PHONE_SPKI || ''}`];
}

const FIREFOX_PREFERENCES = {
  // A generated tone and picture, and no prompts.
  'media.navigator.streams.fake': true,
  'media.navigator.permission.disabled': true,
  'media.navigator.audio.fake_frequency': Number(process.env.PHONE_HZ || 1000),
  'media.autoplay.default': 0,
  'media.autoplay.block-webaudio': false,
  // The test's network has private addresses, no default route and no DNS. Unless a page has the permission to
  // capture, Firefox gathers ICE candidates only on the default route.
  'permissions.default.camera': 1,
  'permissions.default.microphone': 1,
  'media.peerconnection.ice.obfuscate_host_addresses': false,
  'network.manage-offline-status': false,
  'network.proxy.type': 0,
  // No requests in the background.
  'app.normandy.enabled': false,
  'browser.newtabpage.enabled': false,
  'browser.region.network.url': '',
  'browser.safebrowsing.downloads.enabled': false,
  'browser.safebrowsing.malware.enabled': false,
  'browser.safebrowsing.phishing.enabled': false,
  'datareporting.healthreport.uploadEnabled': false,
  'datareporting.policy.dataSubmissionEnabled': false,
  'dom.push.connection.enabled': false,
  'extensions.getAddons.cache.enabled': false,
  'extensions.update.enabled': false,
  'media.gmp-manager.updateEnabled': false,
  'network.captive-portal-service.enabled': false,
  'network.connectivity-service.enabled': false,
  'network.trr.mode': 5,
  // No other pages or spare processes.
  'browser.aboutwelcome.enabled': false,
  'browser.newtab.preload': false,
  'browser.shell.checkDefaultBrowser': false,
  'browser.startup.homepage_override.mstone': 'ignore',
  'dom.ipc.processPrelaunch.enabled': false,
};

function firefox(home, sbc) {
  const lines = Object.entries(FIREFOX_PREFERENCES).map(([name, value]) =>
    `user_pref(${JSON.stringify(name)}, ${JSON.stringify(value)});\n`);
  fs.writeFileSync(path.join(home, 'user.js'), lines.join(''));
  // The exception that a user would add for this certificate. The OID means SHA-256.
  const { fingerprint256 } = new X509Certificate(fs.readFileSync(process.env.PHONE_CA));
  const exception = `${sbc.host}:\tOID.2.16.840.1.101.3.4.2.1\t${fingerprint256}\t\n`;
  fs.writeFileSync(path.join(home, 'cert_override.txt'), exception);
  return ['firefox-esr', '--headless', '--no-remote', '--window-size', '400,300', '--profile', home];
}

module.exports = { chromium, firefox };
