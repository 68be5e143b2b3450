//! baresip as a phone with real audio: it plays a tone and records what it receives. The test
//! compares both by frequency.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;

use serde_json::{Value, json};

use crate::net::{run, stream_in};
use crate::proc::Proc;

/// A baresip with one account, which answers calls automatically.
pub struct Baresip {
    pub proc: Proc,
    dir: PathBuf,
}

/// The settings of a phone.
pub struct Phone<'a> {
    pub user: &'a str,
    /// The listening address and port as baresip expects them (`10.1.0.1:5060`, `[fd00::1]:5060`).
    pub listen: &'a str,
    pub transport: &'a str,
    /// The frequency in hertz of the tone that it plays.
    pub tone_hz: u32,
    /// Further account parameters, each with its leading `;`.
    pub params: &'a str,
    /// The URI to call at start.
    pub dial: Option<&'a str>,
    /// The time in seconds after which it hangs up and exits.
    pub quit_after_s: u32,
}

/// The one codec of a phone.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    name: &'static str,
    module: &'static str,
    rate_hz: u32,
    channels: u8,
    /// The effects that sox applies to the tone.
    effects: &'static str,
}

impl Codec {
    /// For calls that the SBC does not transcode. So loud a tone would overload G.722.
    const LOUD_PCMA: Codec = Codec { effects: "", ..Codec::PCMA };
    pub const PCMA: Codec =
        Codec { name: "PCMA", module: "g711", rate_hz: 8_000, channels: 1, effects: "gain -10" };
    pub const PCMU: Codec = Codec { name: "PCMU", ..Codec::PCMA };
    pub const G722: Codec = Codec { name: "G722", module: "g722", rate_hz: 16_000, ..Codec::PCMA };
    pub const OPUS: Codec =
        Codec { name: "opus", module: "opus", rate_hz: 48_000, channels: 2, ..Codec::PCMA };
}

impl Baresip {
    /// Starts a phone with PCMA that does not register.
    pub fn start(ns: &str, dir: &Path, phone: &Phone) -> Baresip {
        Baresip::start_with(ns, dir, phone, Codec::LOUD_PCMA)
    }

    /// Starts a phone with the given codec that does not register.
    pub fn start_with(ns: &str, dir: &Path, phone: &Phone, codec: Codec) -> Baresip {
        let host = phone.listen.rsplit_once(':').map_or(phone.listen, |(host, _)| host);
        let (user, transport, params) = (phone.user, phone.transport, phone.params);
        let account = format!("<sip:{user}@{host};transport={transport}>;regint=0{params}");
        Baresip::launch(ns, dir, phone, &account, "", ("", &[]), codec)
    }

    /// Starts a phone with the given account line and more configuration lines.
    pub fn start_as(
        ns: &str,
        dir: &Path,
        phone: &Phone,
        account: &str,
        config_lines: &str,
    ) -> Baresip {
        Baresip::launch(ns, dir, phone, account, config_lines, ("", &[]), Codec::LOUD_PCMA)
    }

    /// Like [`Baresip::start_as`], with the given codec.
    pub fn start_as_with(
        ns: &str,
        dir: &Path,
        phone: &Phone,
        account: &str,
        config_lines: &str,
        codec: Codec,
    ) -> Baresip {
        Baresip::launch(ns, dir, phone, account, config_lines, ("", &[]), codec)
    }

    /// Starts a phone with PCMA and a small generated picture in VP8, which does not register.
    pub fn start_with_video(ns: &str, dir: &Path, phone: &Phone, config_lines: &str) -> Baresip {
        let host = phone.listen.rsplit_once(':').map_or(phone.listen, |(host, _)| host);
        let account = format!("<sip:{}@{host}>;regint=0{}", phone.user, phone.params);
        let config_lines = format!(
            "module vp8.so\nmodule fakevideo.so\nvideo_source fakevideo,nil\n\
             video_display fakevideo,nil\nvideo_size 160x120\nvideo_fps 10\n\
             video_bitrate 100000\n{config_lines}"
        );
        // baresip hangs up at the end of its tone, so this one lasts ten minutes.
        let codec = Codec { effects: "gain -10 repeat 9", ..Codec::PCMA };
        Baresip::launch(ns, dir, phone, &account, &config_lines, ("", &[]), codec)
    }

    /// Like [`Baresip::start_as`], with one contact. The command `message` sends its text there.
    pub fn start_with_contact(
        ns: &str,
        dir: &Path,
        phone: &Phone,
        account: &str,
        config_lines: &str,
        uri: &str,
    ) -> Baresip {
        let config_lines = format!("module_app contact.so\n{config_lines}");
        let contacts = format!("<{uri}>\n");
        // Without a terminal, baresip shows a text only in its trace of SIP.
        Baresip::launch(ns, dir, phone, account, &config_lines, (&contacts, &["-s"]), Codec::PCMA)
    }

    /// Starts a phone that subscribes to the presence of a URI.
    pub fn watch(ns: &str, dir: &Path, phone: &Phone, account: &str, uri: &str) -> Baresip {
        let modules = "module_app contact.so\nmodule_app presence.so\n";
        let contacts = format!("<{uri}>;presence=p2p\n");
        Baresip::launch(ns, dir, phone, account, modules, (&contacts, &[]), Codec::LOUD_PCMA)
    }

    fn launch(
        ns: &str,
        dir: &Path,
        phone: &Phone,
        account: &str,
        config_lines: &str,
        (contacts, options): (&str, &[&str]),
        Codec { name, module, rate_hz, channels, effects }: Codec,
    ) -> Baresip {
        let dir = dir.join(phone.user);
        // An earlier phone of this name has left its recording.
        let _absent = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).expect("phone directory");
        let path = dir.to_string_lossy().into_owned();
        let tone = phone.tone_hz;
        let format = format!("-r {rate_hz} -c {channels} -b 16");
        // With the rate of its input too, sox need not resample.
        run(
            "sox",
            &format!("-r {rate_hz} -n {format} {path}/in.wav synth 60 sine {tone} {effects}"),
        );
        // The first line with a key counts, so a test's own audio devices come first.
        let devices = config_lines.lines().filter(|line| line.starts_with("audio_"));
        let devices: String = devices.flat_map(|line| [line, "\n"]).collect();
        let config = format!(
            "{devices}poll_method epoll\nsip_listen {listen}\nsip_trans_def {transport}\n\
             audio_source aufile,{path}/in.wav\naudio_player aubridge,nobody\n\
             audio_buffer 20-160\nrtp_ports 10000-10100\nrtcp_mux no\n\
             module_path /usr/lib/baresip/modules\nmodule {module}.so\nmodule aufile.so\n\
             module aubridge.so\nmodule sndfile.so\nsnd_path {path}\n\
             module_app account.so\nmodule_app menu.so\n{config_lines}",
            listen = phone.listen,
            transport = phone.transport,
        );
        std::fs::write(dir.join("config"), config).expect("config");
        let account =
            format!("{account};answermode=auto;audio_codecs={name}/{rate_hz}/{channels}\n");
        std::fs::write(dir.join("accounts"), account).expect("accounts");
        std::fs::write(dir.join("contacts"), contacts).expect("contacts");
        let mut args = vec!["-f".to_owned(), path, "-t".to_owned(), phone.quit_after_s.to_string()];
        args.extend(options.iter().map(|option| (*option).to_owned()));
        if let Some(uri) = phone.dial {
            args.extend(["-e".to_owned(), format!("/dial {uri}")]);
        }
        let proc = Proc::start(ns, &dir, phone.user, Path::new("baresip"), &args);
        proc.wait_output("baresip is ready", std::time::Duration::from_secs(60));
        Baresip { proc, dir }
    }

    /// Ends the phone before its time, and waits until it has closed its recording.
    pub fn quit(&mut self) {
        self.proc.signal(Signal::SIGTERM);
        self.proc.wait(std::time::Duration::from_secs(30));
    }

    /// The file with the received audio, once there is any.
    pub fn recording(&self) -> Option<PathBuf> {
        let files = std::fs::read_dir(&self.dir).expect("phone directory");
        let mut paths = files.filter_map(|e| Some(e.ok()?.path()));
        paths.find(|p| p.to_string_lossy().ends_with("-dec.wav"))
    }

    /// Waits until the phone has received more audio than it has now.
    pub fn wait_hears(&self, seconds: u64, limit: std::time::Duration) {
        let length = || self.recording().map_or(0, |file| file.metadata().map_or(0, |m| m.len()));
        // 8,000 samples of 16 bits a second.
        let enough = length() + seconds * 16_000;
        let what = format!("{seconds} s more audio at {}", self.dir.display());
        crate::wait_for(&what, limit, || (length() >= enough).then_some(()));
    }

    /// The main frequency in hertz of the received audio, and its length in seconds.
    pub fn heard(&self) -> (f64, f64) {
        frequency(&self.recording().expect("the phone recorded nothing"))
    }

    /// Asserts that the phone received at least `seconds` of the tone `hz`.
    pub fn assert_heard(&self, hz: f64, seconds: f64) {
        let (frequency, length) = self.heard();
        assert!((frequency - hz).abs() < hz * 0.05, "heard {frequency} Hz instead of {hz} Hz");
        assert!(length >= seconds, "heard {length} s, expected at least {seconds} s");
    }
}

/// The main frequency in hertz of a recording, and its length in seconds.
pub fn frequency(file: &Path) -> (f64, f64) {
    // Interleaved channels would be read as one signal.
    let words = ["-n", "remix", "1", "stat"];
    // The header has the length 0 until the phone closes the file.
    let mut sox = Command::new("sox");
    let out = sox.arg("--ignore-length").arg(file).args(words).output().expect("sox");
    let text = String::from_utf8_lossy(&out.stderr).into_owned();
    let field = |name: &str| -> f64 {
        text.lines()
            .find(|l| l.starts_with(name))
            .and_then(|l| l.split_whitespace().last()?.parse().ok())
            .unwrap_or_else(|| panic!("no {name} in {text}"))
    };
    (field("Rough"), field("Length"))
}

/// Runs a command of the baresip whose module `ctrl_tcp` listens at `control`, and returns its output.
/// Messages are netstrings with JSON.
pub fn command(ns: &str, control: &str, name: &str, params: &str) -> String {
    let mut stream = stream_in(ns, control);
    stream.set_read_timeout(Some(crate::three::LONG)).expect("a timeout");
    let request = json!({ "command": name, "params": params }).to_string();
    let netstring = format!("{}:{request},", request.len());
    stream.write_all(netstring.as_bytes()).expect("a command to baresip");
    let mut reader = BufReader::new(stream);
    loop {
        let mut head = Vec::new();
        reader.read_until(b':', &mut head).expect("a netstring");
        let digits = String::from_utf8_lossy(&head);
        let length: usize = digits.trim_matches([',', ':']).parse().expect("a length");
        let mut body = vec![0; length];
        reader.read_exact(&mut body).expect("a message of baresip");
        let message: Value = serde_json::from_slice(&body).expect("JSON");
        // Events arrive on the same connection.
        if message["response"] == true {
            assert_eq!(message["ok"], true, "the phone has no call, or refuses {name}: {message}");
            return message["data"].as_str().unwrap_or_default().to_owned();
        }
    }
}
