//! The validation of settings against their ranges, and the error that names an invalid setting.

use std::fmt::{self, Debug};
use std::ops::RangeBounds;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::{
    AssociationSettings, ClusterTaskSettings, InboundSettings, KIB, MIB, OutboxSettings, Settings,
    StateSettings, parse_ignored,
};

/// A setting is outside its documented range. The message names the value and the allowed range.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub struct SettingsError {
    /// The setting, as the path of its field.
    pub knob: &'static str,
}

debug_in_words!(SettingsError);

impl SettingsError {
    fn message(&self) -> String {
        let messages = ERROR_MESSAGES.lock().unwrap_or_else(PoisonError::into_inner);
        let text = messages.iter().find(|text| text.as_ptr() == self.knob.as_ptr());
        text.map_or_else(|| format!("{} is out of range", self.knob), ToString::to_string)
    }
}

impl Settings {
    /// Checks every setting against its range.
    ///
    /// # Errors
    /// [`SettingsError`] names the first setting that is out of range; nothing was started.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.association.check()?;
        self.outbox.check()?;
        self.inbound.check()?;
        ensure("observe.stream_capacity", self.observe.stream_capacity, 1..=MAX_STREAM_CAPACITY)?;
        self.state.check()?;
        ensure("publish.max_subscription_bytes", self.publish.max_subscription_bytes, 16 * KIB..)?;
        ensure("publish.max_queued_bytes", self.publish.max_queued_bytes, MIB..)?;
        ensure("entity.max_waiting", self.entity.max_waiting, KIB..)?;
        if let Some(entry) = parse_ignored(&self.entity.ignore).find_map(Result::err) {
            let reason =
                format_args!("not a manifest and a path, such as `shop.v1.Cart:lines.note`");
            return out_of_range("entity.ignore", entry, reason);
        }
        self.cluster.check()
    }
}

impl AssociationSettings {
    fn check(&self) -> Result<(), SettingsError> {
        let ms = Duration::from_millis;
        ensure("association.connect_timeout", self.connect_timeout, ms(10)..=TEN_MINUTES)?;
        ensure("association.handshake_timeout", self.handshake_timeout, ms(10)..=TEN_MINUTES)?;
        ensure("association.backoff_min", self.backoff_min, ms(1)..)?;
        if self.backoff_max < self.backoff_min {
            let reason = format!("less than association.backoff_min, {:?}", self.backoff_min);
            return out_of_range(
                "association.backoff_max",
                self.backoff_max,
                format_args!("{reason}"),
            );
        }
        ensure("association.give_up_after", self.give_up_after, ms(10)..)?;
        ensure("association.ping_interval", self.ping_interval, ms(1)..)?;
        if self.liveness_timeout <= self.ping_interval {
            let reason =
                format!("not more than association.ping_interval, {:?}", self.ping_interval);
            return out_of_range(
                "association.liveness_timeout",
                self.liveness_timeout,
                format_args!("{reason}"),
            );
        }
        Ok(())
    }
}

impl OutboxSettings {
    fn check(&self) -> Result<(), SettingsError> {
        ensure("outbox.max_bytes", self.max_bytes, KIB..)?;
        ensure("outbox.max_bulk_bytes", self.max_bulk_bytes, 64 * KIB..)?;
        ensure("outbox.max_frames", self.max_frames, 1..)?;
        ensure("outbox.max_control_bytes", self.max_control_bytes, 4 * KIB..)?;
        ensure("outbox.max_asks", self.max_asks, 1..)?;
        ensure("outbox.max_watches", self.max_watches, 1..)?;
        ensure("outbox.max_held_bytes", self.max_held_bytes, KIB..)?;
        ensure("outbox.max_held_frames", self.max_held_frames, 1..)?;
        ensure("outbox.max_reply_bytes", self.max_reply_bytes, 64 * KIB..)
    }
}

impl InboundSettings {
    fn check(&self) -> Result<(), SettingsError> {
        ensure("inbound.max_message", self.max_message, KIB..=1024 * MIB)?;
        ensure("inbound.max_handshakes", self.max_handshakes, 1..)?;
        ensure("inbound.max_peers", self.max_peers, 1..)?;
        ensure("inbound.mailbox_capacity", self.mailbox_capacity, 1..)?;
        ensure("inbound.mailbox_bytes", self.mailbox_bytes, KIB..)?;
        ensure("inbound.max_held_bytes", self.max_held_bytes, 64 * KIB..)
    }
}

impl StateSettings {
    fn check(&self) -> Result<(), SettingsError> {
        let ms = Duration::from_millis;
        ensure("state.max_entries", self.max_entries, 1..)?;
        ensure("state.max_bytes", self.max_bytes, KIB..)?;
        ensure("state.max_value", self.max_value, 1..)?;
        ensure("state.gossip_interval", self.gossip_interval, ms(10)..)?;
        ensure("state.remember_removals", self.remember_removals, ms(60_000)..)
    }
}

impl ClusterTaskSettings {
    fn check(&self) -> Result<(), SettingsError> {
        ensure("cluster.max_pdus", self.max_pdus, 1..)?;
        ensure("cluster.max_pdus_of_peer", self.max_pdus_of_peer, 1..)?;
        ensure("cluster.max_bytes", self.max_bytes, 64 * KIB..)?;
        ensure("cluster.quarantine_left_after", self.quarantine_left_after, ..=TEN_MINUTES)
    }
}

fn ensure<T: PartialOrd + Debug>(
    name: &str,
    value: T,
    range: impl RangeBounds<T> + Debug,
) -> Result<(), SettingsError> {
    if range.contains(&value) {
        return Ok(());
    }
    out_of_range(name, value, format_args!("outside the allowed range `{range:?}`"))
}

fn out_of_range(
    name: &str,
    value: impl Debug,
    reason: fmt::Arguments<'_>,
) -> Result<(), SettingsError> {
    let text = format!("{name} is {value:?}, which is {reason}");
    let mut messages = ERROR_MESSAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let existing = messages.iter().position(|existing| *existing == text);
    let index = existing.unwrap_or_else(|| {
        messages.push(text.leak());
        messages.len() - 1
    });
    Err(SettingsError { knob: &messages[index][..name.len()] })
}

/// The interned messages of all errors so far.
///
/// Applications may match on the single field of [`SettingsError`], so the struct cannot gain a
/// message field. Instead, `knob` is a prefix slice of the interned message, and the error finds
/// its message by comparing pointers.
static ERROR_MESSAGES: Mutex<Vec<&str>> = Mutex::new(Vec::new());
/// The maximum capacity of a stream. The whole capacity is allocated at startup.
const MAX_STREAM_CAPACITY: usize = 1 << 20;
const TEN_MINUTES: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_fields_need_a_manifest_and_a_path() {
        let entries = Vec::from_iter(parse_ignored(" `a.v1.A:x.y`, b.v1.B : z,\n"));
        assert_eq!(entries, [Ok(("a.v1.A", "x.y")), Ok(("b.v1.B", "z"))]);
        for entry in ["lines.note", "a.v1.A:", "bincode:a.v1.A:note"] {
            let mut settings = Settings::default();
            settings.entity.ignore = entry.to_owned();
            assert_eq!(settings.check().unwrap_err().knob, "entity.ignore", "{entry}");
        }
    }

    #[test]
    fn presets_are_valid() {
        for settings in [Settings::local(), Settings::lan(), Settings::wan(), Settings::default()] {
            assert_eq!(settings.check(), Ok(()));
        }
    }

    #[test]
    fn check_names_out_of_range_setting() {
        let mut settings = Settings::default();
        settings.association.liveness_timeout = settings.association.ping_interval;
        let error = settings.check().unwrap_err();
        assert_eq!(error.knob, "association.liveness_timeout");
        let text = "association.liveness_timeout is 3s, which is not more than \
                    association.ping_interval, 3s";
        assert_eq!(error.to_string(), text);
        let mut settings = Settings::default();
        settings.cluster.quarantine_left_after = Duration::MAX;
        assert_eq!(settings.check().unwrap_err().knob, "cluster.quarantine_left_after");
    }
}
