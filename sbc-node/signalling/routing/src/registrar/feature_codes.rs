//! Codes that users dial to change their settings, as in telephone networks (ETSI EN 301 140-1,
//! GSM 02.30).
//!
//! ```text
//! *21*NUMBER#      forward all calls        #21#  turns it off
//! *61*NUMBER*15#   … not answered in 15 s   #61#
//! *26#             do not disturb           #26#
//! *8               pick up any call         **10  pick up the call of user 10
//! *45#             log in as an agent       #45#  log out; *45*10 changes between the two for agent 10
//! ```

use std::time::Duration;

use super::settings::{Unreached, UserSettings};

/// The digits of each code; `None` if it is not in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureCodes {
    pub always: Option<Box<str>>,
    pub busy: Option<Box<str>>,
    pub no_answer: Option<Box<str>>,
    pub offline: Option<Box<str>>,
    pub do_not_disturb: Option<Box<str>>,
    pub agent_login: Option<Box<str>>,
    pub agent_pause: Option<Box<str>>,
    /// The whole text that picks up any call, with its `*`.
    pub pickup: Option<Box<str>>,
    /// The text before the name of the user whose call is picked up.
    pub directed_pickup: Option<Box<str>>,
}

/// The call that a dialled code picks up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PickupCode<'a> {
    Any,
    /// That of the user with this name or alias.
    Of(&'a str),
}

/// A switch of an agent of queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentSwitch {
    Login,
    Pause,
}

/// A dialled code for an [`AgentSwitch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentCode {
    Set(bool),
    /// The BLF key of an agent, by its name or by `AGENT*QUEUE`. It changes the switch, and shows it. With the
    /// name of a queue, the caller logs in to that queue.
    Key(Box<str>),
    /// The caller logs out of the queue with this name.
    Leave(Box<str>),
}

/// The change that a dialled code asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingsChange {
    /// Forwards calls: all of them if no reason is given. Without a target, forwarding is turned
    /// off.
    Forward {
        when: Option<Unreached>,
        to: Option<Box<str>>,
        ring: Option<Duration>,
    },
    DoNotDisturb(bool),
    /// The code needs a number, or has a wrong one.
    Incomplete,
}

impl FeatureCodes {
    pub fn has_pickup(&self) -> bool {
        self.pickup.is_some() || self.directed_pickup.is_some()
    }

    /// The pickup that a dialled text asks for; `None` if it is not such a code.
    pub fn read_pickup<'a>(&self, dialled: &'a str) -> Option<PickupCode<'a>> {
        let dialled = dialled.strip_suffix('#').unwrap_or(dialled);
        if self.pickup.as_deref() == Some(dialled) {
            return Some(PickupCode::Any);
        }
        let name = dialled.strip_prefix(self.directed_pickup.as_deref()?)?;
        // `**21*NUMBER#` is a forwarding.
        (!name.is_empty() && !name.contains(['*', '#', '@'])).then_some(PickupCode::Of(name))
    }

    /// The switch of an agent that a dialled text names; `None` if it is not such a code.
    pub fn read_agent(&self, dialled: &str) -> Option<(AgentSwitch, AgentCode)> {
        let text = dialled.strip_suffix('#').unwrap_or(dialled);
        let (digits, code) = match text.split_at_checked(1)? {
            ("#", rest) => match rest.split_once('*') {
                Some((digits, queue)) => (digits, AgentCode::Leave(queue.into())),
                None => (rest, AgentCode::Set(false)),
            },
            ("*", rest) => match rest.split_once('*') {
                Some((digits, name)) => (digits, AgentCode::Key(name.into())),
                None => (rest, AgentCode::Set(true)),
            },
            (_, _) => return None,
        };
        let (switch, _) = self.agent_switches().find(|(_, own)| *own == digits)?;
        Some((switch, code))
    }

    /// The user parts of the addresses of an agent's BLF keys.
    pub fn agent_keys(&self, name: &str) -> impl Iterator<Item = String> {
        self.agent_switches().map(move |(_, digits)| format!("*{digits}*{name}"))
    }

    fn agent_switches(&self) -> impl Iterator<Item = (AgentSwitch, &str)> {
        let all =
            [(AgentSwitch::Login, &self.agent_login), (AgentSwitch::Pause, &self.agent_pause)];
        all.into_iter().filter_map(|(switch, digits)| Some((switch, digits.as_deref()?)))
    }

    /// The change that a dialled text asks for; `None` if it is not a code.
    pub fn read(&self, dialled: &str) -> Option<SettingsChange> {
        let (is_on, rest) = match dialled.as_bytes().first()? {
            b'*' => (true, dialled.trim_start_matches('*')),
            b'#' => (false, dialled.trim_start_matches('#')),
            _ => return None,
        };
        // The final `#` is optional: some phones do not send it.
        let mut parts = rest.strip_suffix('#').unwrap_or(rest).split('*');
        let code = parts.next()?;
        let is = |own: &Option<Box<str>>| own.as_deref() == Some(code);
        if is(&self.do_not_disturb) {
            return Some(if parts.next().is_none() {
                SettingsChange::DoNotDisturb(is_on)
            } else {
                SettingsChange::Incomplete
            });
        }
        let when = match () {
            () if is(&self.always) => None,
            () if is(&self.busy) => Some(Unreached::Busy),
            () if is(&self.no_answer) => Some(Unreached::NoAnswer),
            () if is(&self.offline) => Some(Unreached::Offline),
            () => return None,
        };
        if !is_on {
            return Some(SettingsChange::Forward { when, to: None, ring: None });
        }
        let number = parts.next().filter(|number| UserSettings::is_target(number));
        let ring = match parts.next() {
            None => Some(None),
            Some(text) => {
                let seconds = text.parse().ok().filter(|seconds| (5..=600).contains(seconds));
                seconds.filter(|_| when == Some(Unreached::NoAnswer)).map(Some)
            }
        };
        Some(match (number, ring, parts.next()) {
            (Some(number), Some(ring), None) => {
                let ring = ring.map(Duration::from_secs);
                SettingsChange::Forward { when, to: Some(number.into()), ring }
            }
            _ => SettingsChange::Incomplete,
        })
    }
}

impl UserSettings {
    /// The settings after a code was dialled.
    ///
    /// `configured` are the settings in the entry of the user.
    pub fn after(
        &self,
        settings_change: &SettingsChange,
        configured: &UserSettings,
    ) -> UserSettings {
        let mut settings = self.clone();
        match settings_change {
            SettingsChange::DoNotDisturb(on) => settings.do_not_disturb = *on,
            SettingsChange::Forward { when, to, ring } => {
                let target = match when {
                    None => &mut settings.always,
                    Some(Unreached::Busy) => &mut settings.busy,
                    Some(Unreached::NoAnswer) => &mut settings.no_answer,
                    Some(Unreached::Offline) => &mut settings.offline,
                };
                target.clone_from(to);
                settings.ring = ring.or(settings.ring);
                settings.end_ring_with_forwarding(self, configured);
            }
            SettingsChange::Incomplete => {}
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes() -> FeatureCodes {
        let code = |digits: &str| Some(digits.into());
        FeatureCodes {
            always: code("21"),
            busy: code("67"),
            no_answer: code("61"),
            offline: None,
            do_not_disturb: code("26"),
            agent_login: code("45"),
            agent_pause: None,
            pickup: code("*8"),
            directed_pickup: code("**"),
        }
    }

    fn forward(
        when: Option<Unreached>,
        to: Option<&str>,
        seconds: Option<u64>,
    ) -> Option<SettingsChange> {
        let ring = seconds.map(Duration::from_secs);
        Some(SettingsChange::Forward { when, to: to.map(Into::into), ring })
    }

    #[test]
    fn an_agent_sets_a_switch_or_presses_its_key() {
        for (dialled, code) in [
            ("*45#", Some(AgentCode::Set(true))),
            ("#45*600#", Some(AgentCode::Leave("600".into()))),
            ("#45", Some(AgentCode::Set(false))),
            ("*45*101", Some(AgentCode::Key("101".into()))),
            ("*46#", None),
            ("45", None),
            ("ä45", None),
        ] {
            assert_eq!(codes().read_agent(dialled), code.map(|code| (AgentSwitch::Login, code)));
        }
    }

    #[test]
    fn codes_are_read_as_phones_send_them() {
        for (dialled, settings_change) in [
            ("*21*+4930123#", forward(None, Some("+4930123"), None)),
            ("**21*030123", forward(None, Some("030123"), None)),
            ("*61*100*15#", forward(Some(Unreached::NoAnswer), Some("100"), Some(15))),
            ("*67*100#", forward(Some(Unreached::Busy), Some("100"), None)),
            ("#21#", forward(None, None, None)),
            ("##61#", forward(Some(Unreached::NoAnswer), None, None)),
            ("*26#", Some(SettingsChange::DoNotDisturb(true))),
            ("#26", Some(SettingsChange::DoNotDisturb(false))),
            // The number is missing, the time is invalid, or there are too many fields.
            ("*21#", Some(SettingsChange::Incomplete)),
            ("*21*#", Some(SettingsChange::Incomplete)),
            ("*61*100*4#", Some(SettingsChange::Incomplete)),
            ("*21*100*20#", Some(SettingsChange::Incomplete)),
            ("*61*100*20*9#", Some(SettingsChange::Incomplete)),
            ("*26*1#", Some(SettingsChange::Incomplete)),
            // Codes that are not in use, and texts that are not codes.
            ("*62*100#", None),
            ("*98", None),
            ("2126", None),
            ("", None),
        ] {
            assert_eq!(codes().read(dialled), settings_change, "{dialled}");
        }
        assert_eq!(FeatureCodes::default().read("*21*100#"), None, "off by default");
    }

    #[test]
    fn pickup_codes_take_nothing_else() {
        for (dialled, code) in [
            ("*8", Some(PickupCode::Any)),
            ("*8#", Some(PickupCode::Any)),
            ("**10", Some(PickupCode::Of("10"))),
            ("**+4930123#", Some(PickupCode::Of("+4930123"))),
            ("**21*030123#", None),
            ("**10@b.example", None),
            ("**", None),
            ("*80", None),
            ("8", None),
        ] {
            assert_eq!(codes().read_pickup(dialled), code, "{dialled}");
            assert_eq!(FeatureCodes::default().read_pickup(dialled), None, "off by default");
        }
    }

    #[test]
    fn a_code_changes_one_setting() {
        let before = UserSettings { busy: Some("7".into()), ..UserSettings::default() };
        let settings_change = codes().read("*61*100*15#").unwrap();
        let after = before.after(&settings_change, &UserSettings::default());
        assert_eq!(after.target(Unreached::Busy), Some("7"));
        assert_eq!(after.target(Unreached::NoAnswer), Some("100"));
        assert_eq!(after.ring(), Some(Duration::from_secs(15)));
    }

    #[test]
    fn the_ring_time_of_a_code_ends_with_its_forwarding() {
        let on = codes().read("*61*100*15#").unwrap();
        let off = codes().read("#61#").unwrap();
        let none = UserSettings::default();
        let long = UserSettings { ring: Some(Duration::from_secs(60)), ..none.clone() };
        for configured in [&none, &long] {
            assert_eq!(configured.after(&on, configured).after(&off, configured), *configured);
        }
        // A single node writes the forwarding into the users file.
        let written = none.after(&on, &none);
        assert_eq!(written.after(&off, &written), none);
        assert_eq!(long.after(&off, &none), long, "no forwarding was on");
    }
}
