//! Settings serialization: human-readable values for configuration files and environment variables.
//!
//! Durations are written as `5s` and sizes as `16MiB`. The error for an unknown setting suggests
//! the closest known name.
//!
//! The `settings_serde!` macro implements `Serialize` and `Deserialize` for a settings struct.
//! Settings that the input omits keep their defaults. This module belongs to layer 0.

mod text;

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use serde::de::{DeserializeSeed, Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
/// The edit distance between two names. Swapping adjacent characters counts as a single edit.
pub use strsim::osa_distance as distance;

#[doc(hidden)]
pub use self::text::{MalformedText, decode_text, decode_text_lossy};

/// The serialized format of a setting's values.
pub trait ValueFormat<T> {
    /// Serializes a value.
    fn write<S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error>;
    /// Deserializes a value that replaces or updates `previous`.
    fn read<'de, D: Deserializer<'de>>(previous: T, deserializer: D) -> Result<T, D::Error>;

    /// Appends the paths of all settings under `name` to `names`.
    fn add_names(name: String, names: &mut Vec<String>) {
        names.push(name);
    }
}

/// The format of a duration: `250ms`, `5s`, `1m 30s`, `2h`, `1d`, or `forever`.
#[derive(Debug)]
pub struct Time;

/// The format of an optional duration: a duration, or `never`.
#[derive(Debug)]
pub struct TimeOrNever;

/// The format of a size: a number of bytes, or a value such as `64KiB`, `16MiB` or `1GiB`.
#[derive(Debug)]
pub struct Size;

/// The type's own serde format.
#[derive(Debug)]
pub struct Plain;

/// The format of a nested settings struct.
#[derive(Debug)]
pub struct Nested;

/// A settings struct that can be partially updated from serialized input.
pub trait SettingsGroup: Sized {
    /// Returns these settings, updated with the values in the input.
    fn change<'de, D: Deserializer<'de>>(self, deserializer: D) -> Result<Self, D::Error>;

    /// Appends the path of each setting, such as `outbox.max_bytes`, to `names`. Each path starts
    /// with `prefix`.
    fn add_names(prefix: &str, names: &mut Vec<String>);
}

/// Serializes a value in the format `P`.
#[derive(Debug)]
pub struct Written<'a, T, P>(&'a T, PhantomData<P>);

/// Deserializes a value in the format `P`, starting from the previous value.
#[derive(Debug)]
pub struct Read<T, P>(T, PhantomData<P>);

/// A visitor that accepts a string or a number, and passes its text to `parse`.
struct Parsed<T> {
    expected: &'static str,
    parse: fn(&str) -> Option<T>,
}

impl<'a, T, P> Written<'a, T, P> {
    /// Wraps a value for serialization.
    pub fn new(value: &'a T) -> Self {
        Self(value, PhantomData)
    }
}

impl<T, P> Read<T, P> {
    /// Creates a deserialization seed from the previous value.
    pub fn new(previous: T) -> Self {
        Self(previous, PhantomData)
    }
}

impl<T, P: ValueFormat<T>> Serialize for Written<'_, T, P> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        P::write(self.0, serializer)
    }
}

impl<'de, T, P: ValueFormat<T>> DeserializeSeed<'de> for Read<T, P> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        P::read(self.0, deserializer)
    }
}

impl ValueFormat<Duration> for Time {
    fn write<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        match *value {
            Duration::MAX => serializer.serialize_str("forever"),
            value => serializer.collect_str(&format_args!("{value:?}")),
        }
    }

    fn read<'de, D: Deserializer<'de>>(_: Duration, deserializer: D) -> Result<Duration, D::Error> {
        let expected = "a duration with a unit, such as 250ms, 5s, 1m 30s or forever";
        deserializer.deserialize_any(Parsed { expected, parse: parse_duration })
    }
}

impl ValueFormat<Option<Duration>> for TimeOrNever {
    fn write<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => Time::write(value, serializer),
            None => serializer.serialize_str("never"),
        }
    }

    fn read<'de, D: Deserializer<'de>>(
        _: Option<Duration>,
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        let expected = "a duration with a unit, such as 250ms, 5s, 1m 30s or never";
        let parse = |text: &str| match text {
            // A bare zero could mean either "at once" or "never".
            "0" => None,
            _ if text.eq_ignore_ascii_case("never") => Some(None),
            _ => parse_duration(text).map(Some),
        };
        deserializer.deserialize_any(Parsed { expected, parse })
    }
}

impl ValueFormat<usize> for Size {
    fn write<S: Serializer>(value: &usize, serializer: S) -> Result<S::Ok, S::Error> {
        let unit = SIZE_UNITS.iter().find(|(_, unit)| *value >= *unit && value % unit == 0);
        match unit {
            Some((name, unit)) if *unit > 1 => {
                serializer.collect_str(&format_args!("{}{name}", value / unit))
            }
            _ => value.serialize(serializer),
        }
    }

    fn read<'de, D: Deserializer<'de>>(_: usize, deserializer: D) -> Result<usize, D::Error> {
        let expected = "a size, such as 65536, 64KiB or 16MiB";
        deserializer.deserialize_any(Parsed { expected, parse: parse_size })
    }
}

impl<T: Serialize + for<'de> Deserialize<'de>> ValueFormat<T> for Plain {
    fn write<S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        value.serialize(serializer)
    }

    fn read<'de, D: Deserializer<'de>>(_: T, deserializer: D) -> Result<T, D::Error> {
        T::deserialize(deserializer)
    }
}

impl<T: Serialize + SettingsGroup> ValueFormat<T> for Nested {
    fn write<S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        value.serialize(serializer)
    }

    fn read<'de, D: Deserializer<'de>>(previous: T, deserializer: D) -> Result<T, D::Error> {
        previous.change(deserializer)
    }

    fn add_names(name: String, names: &mut Vec<String>) {
        T::add_names(&format!("{name}."), names);
    }
}

impl<T> Visitor<'_> for Parsed<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.parse)(text.trim()).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

/// Parses `forever`, or a sum of numbers with units, such as `1m 30s` or `30 seconds`.
#[doc(hidden)]
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text.eq_ignore_ascii_case("forever") {
        return Some(Duration::MAX);
    }
    // humantime reads `5M` as five months, where the writer probably means minutes.
    if text.contains('M') {
        return None;
    }
    // humantime can panic when its sum overflows, so it gets one term at a time.
    let mut sum = Duration::ZERO;
    let mut rest = text;
    loop {
        let after_number = rest.trim_start_matches(|letter: char| !letter.is_alphabetic());
        let after_unit = after_number.trim_start_matches(|letter: char| !letter.is_ascii_digit());
        let term = rest.strip_suffix(after_unit)?;
        sum = sum.checked_add(humantime::parse_duration(term).ok()?)?;
        if after_unit.is_empty() {
            return Some(sum);
        }
        rest = after_unit;
    }
}

/// Parses a size. `16M`, `16MB` and `16MiB` are equivalent.
fn parse_size(text: &str) -> Option<usize> {
    parse_size::Config::new().with_binary().parse_size(text).ok()?.try_into().ok()
}

/// Creates the error for an unknown setting. The message suggests the closest known name, or lists
/// all known names if none is close.
pub fn unknown<E: Error>(name: &str, known: &[&str]) -> E {
    let nearest = known.iter().min_by_key(|known| distance(name, known));
    match nearest.filter(|known| distance(name, known) <= 1 + known.len() / 3) {
        Some(known) => E::custom(format_args!("unknown setting `{name}`; did you mean `{known}`?")),
        None => E::custom(format_args!(
            "unknown setting `{name}`; expected one of: {}",
            known.join(", ")
        )),
    }
}

/// Serializes a settings struct as a map, and deserializes the struct from a partial map. Each
/// field names its [`ValueFormat`].
macro_rules! settings_serde {
    ($($settings:ident { $($field:ident: $format:ident),* $(,)? })*) => {$(
        impl serde::Serialize for $settings {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let Self { $($field),* } = self;
                let mut map = serializer.serialize_map(Some([$(stringify!($field)),*].len()))?;
                $(
                    let value = crate::config::Written::<_, crate::config::$format>::new($field);
                    map.serialize_entry(stringify!($field), &value)?;
                )*
                map.end()
            }
        }

        impl crate::config::SettingsGroup for $settings {
            fn change<'de, D: serde::Deserializer<'de>>(self, from: D) -> Result<Self, D::Error> {
                struct Changed($settings);
                impl<'de> serde::de::Visitor<'de> for Changed {
                    type Value = $settings;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str("a map of setting names to values")
                    }

                    fn visit_map<A: serde::de::MapAccess<'de>>(
                        self,
                        mut map: A,
                    ) -> Result<$settings, A::Error> {
                        let mut settings = self.0;
                        while let Some(name) = map.next_key::<String>()? {
                            match name.replace('-', "_").to_ascii_lowercase().as_str() {
                                $(stringify!($field) => {
                                    let before = settings.$field.clone();
                                    let read = crate::config::Read::<_, crate::config::$format>::new(before);
                                    settings.$field = map.next_value_seed(read)?;
                                })*
                                _ => return Err(crate::config::unknown(&name, &[$(stringify!($field)),*])),
                            }
                        }
                        Ok(settings)
                    }
                }
                from.deserialize_map(Changed(self))
            }

            fn add_names(prefix: &str, all: &mut Vec<String>) {
                // The macro does not know the field types, so the types are inferred from the
                // default value.
                fn add<T, P: crate::config::ValueFormat<T>>(_: &T, name: String, all: &mut Vec<String>) {
                    P::add_names(name, all);
                }
                let Self { $($field),* } = &Self::default();
                $(add::<_, crate::config::$format>($field, format!("{prefix}{}", stringify!($field)), all);)*
            }
        }

        impl<'de> serde::Deserialize<'de> for $settings {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                crate::config::SettingsGroup::change(Self::default(), from)
            }
        }
    )*};
}
/// Serde helpers for a duration inside an enum variant.
pub mod time_within {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    use super::{Time, ValueFormat};

    /// Serializes a duration.
    pub fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        Time::write(value, serializer)
    }

    /// Deserializes a duration.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        Time::read(Duration::ZERO, deserializer)
    }
}

/// The size units, from largest to smallest.
const SIZE_UNITS: &[(&str, usize)] =
    &[("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::membership::ClusterSettings;
    use crate::membership::downing::StableAfter;
    use crate::membership::settings::DetectorSettings;
    use crate::settings::{Preset, PushTo, Settings, WhenDowned};

    #[test]
    fn settings_round_trip_through_json() {
        for preset in [Preset::Local, Preset::Lan, Preset::Wan] {
            let mut settings = Settings::from(preset);
            let mut cluster = ClusterSettings::from(preset);
            settings.association.give_up_after = Duration::MAX;
            settings.association.drain_timeout = Duration::from_secs(90);
            settings.outbox.max_bytes += 1;
            settings.state.push_to = PushTo::Members(3);
            cluster.weakly_up_after = None;
            let json = serde_json::to_string(&settings).unwrap();
            assert_eq!(serde_json::from_str::<Settings>(&json).unwrap(), settings, "{json}");
            let json = serde_json::to_string(&cluster).unwrap();
            assert_eq!(serde_json::from_str::<ClusterSettings>(&json).unwrap(), cluster, "{json}");
        }
    }

    #[test]
    fn partial_human_readable_input_overrides_defaults() {
        let text = json!({
            "association": { "ping-interval": "1m 30s", "give_up_after": "forever" },
            "outbox": { "max_bytes": "2 MB", "max_bulk_bytes": 65536 },
            "cluster": { "when_downed": "shut-down", "leave_timeout": "1d" },
        });
        let settings: Settings = serde_json::from_value(text).unwrap();
        let mut expected = Settings::default();
        expected.association.ping_interval = Duration::from_secs(90);
        expected.association.give_up_after = Duration::MAX;
        expected.cluster.leave_timeout = Duration::from_secs(86_400);
        (expected.outbox.max_bytes, expected.outbox.max_bulk_bytes) = (2 << 20, 65_536);
        expected.cluster.when_downed = WhenDowned::ShutDown;
        assert_eq!(settings, expected);
        let text = json!({
            "detector": { "deadline": { "acceptable_pause": "5s" } },
            "downing": { "stable_after": { "fixed": "20s" } },
        });
        let cluster: ClusterSettings = serde_json::from_value(text).unwrap();
        let pause = Duration::from_secs(5);
        assert_eq!(cluster.detector, DetectorSettings::Deadline { acceptable_pause: pause });
        assert_eq!(cluster.downing.stable_after, StableAfter::Fixed(4 * pause));
    }

    #[test]
    fn errors_name_invalid_input_and_remedy() {
        let parse_error = |text| serde_json::from_value::<Settings>(text).unwrap_err().to_string();
        for (text, expected) in [
            (json!({ "outbox": { "max_byte": 1 } }), "`max_byte`; did you mean `max_bytes`?"),
            (json!({ "asociation": {} }), "did you mean `association`?"),
            (
                json!({ "colour": 1 }),
                "unknown setting `colour`; expected one of: association, outbox",
            ),
            (json!({ "association": { "ping_interval": 5 } }), "expected a duration with a unit"),
            (
                json!({ "association": { "ping_interval": "5 potatoes" } }),
                "\"5 potatoes\", expected a duration",
            ),
            (
                json!({ "outbox": { "max_bytes": "16 potatoes" } }),
                "\"16 potatoes\", expected a size",
            ),
            (json!({ "outbox": { "max_bytes": -1 } }), "expected a size"),
        ] {
            let error = parse_error(text);
            assert!(error.contains(expected), "{error}");
        }
        // For an optional duration, a bare zero could also mean "never".
        let zero = json!({ "weakly_up_after": 0 });
        let error = serde_json::from_value::<ClusterSettings>(zero).unwrap_err().to_string();
        assert!(error.contains("expected a duration with a unit"), "{error}");
    }

    #[test]
    fn transposition_counts_as_one_edit() {
        for (left, right, edits) in [
            ("secret", "secret", 0),
            ("secrte", "secret", 1),
            ("secert", "secret", 1),
            ("esceret", "secret", 2),
            ("seed", "seeds", 1),
            ("", "seeds", 5),
            ("roles", "ports", 3),
        ] {
            assert_eq!((distance(left, right), distance(right, left)), (edits, edits), "{left}");
        }
    }

    #[test]
    fn sizes_and_durations_parse_with_common_units() {
        for (text, expected) in [
            ("0", Some(0)),
            ("65536", Some(65_536)),
            ("64KiB", Some(65_536)),
            ("64k", Some(65_536)),
            ("1.5 MiB", Some(3 << 19)),
            ("2GB", Some(2 << 30)),
            ("7 B", Some(7)),
            ("16M", Some(16 << 20)),
            ("16MB", Some(16 << 20)),
            ("16mb", Some(16 << 20)),
            ("16Mi", Some(16 << 20)),
            ("1.1GB", Some(1_181_116_006)),
            ("1,5MB", None),
            ("", None),
            ("MiB", None),
            ("1 MiB 3", None),
            ("99999999999999999999GiB", None),
        ] {
            assert_eq!(parse_size(text), expected, "{text}");
        }
        let ms = Duration::from_millis;
        for (text, expected) in [
            ("250ms", Some(ms(250))),
            ("0.5s", Some(ms(500))),
            ("1h 30m", Some(ms(5_400_000))),
            ("2min", Some(ms(120_000))),
            ("1m 30s", Some(ms(90_000))),
            ("1.5h", Some(ms(5_400_000))),
            ("1d", Some(ms(86_400_000))),
            ("30 seconds", Some(ms(30_000))),
            ("0d 1s 500000us", Some(ms(1_500))),
            ("0", Some(Duration::ZERO)),
            ("5M", None),
            ("Forever", Some(Duration::MAX)),
            ("", None),
            ("5", None),
            ("5 s 3", None),
            ("-5s", None),
            ("99999999999999999999d", None),
            ("18446744073709551615s 1000ms", None),
            ("18446744073709551615s500ms500ms", None),
        ] {
            assert_eq!(parse_duration(text), expected, "{text}");
        }
        // The serialized form must parse back to the same duration.
        for duration in [ms(1), ms(1_500), Duration::from_nanos(1), Duration::from_micros(2_500)] {
            assert_eq!(parse_duration(&format!("{duration:?}")), Some(duration));
        }
    }
}
