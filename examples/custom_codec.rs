//! Implements the `Codec` trait for a custom message format of `name=value` lines.
//!
//! ```text
//! cargo run --example custom_codec
//! ```
//!
//! Two nodes exchange a temperature reading. The program then prints two expected errors: for a
//! message that cannot be encoded, and for a message that the receiver cannot decode.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::time::Duration;

use tellwire::codec::{Codec, CodecFault, CodecRegistry, DecodeError};
use tellwire::event::Reason;
use tellwire::prelude::*;

#[derive(Debug, Clone, PartialEq)]
struct Reading {
    sensor: String,
    celsius: i32,
}

/// A malformed reading from a faulty sender, with arbitrary text as the temperature.
struct MalformedReading(&'static str);

/// A codec that encodes a message as `name=value` lines.
struct Lines;

impl Codec<Reading> for Lines {
    const NAME: &'static str = "lines";

    fn encode(reading: &Reading, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        if reading.sensor.contains('\n') {
            return Err(CodecFault::encode("a sensor name must not contain a line break"));
        }
        out.extend_from_slice(
            format!("sensor={}\ncelsius={}\n", reading.sensor, reading.celsius).as_bytes(),
        );
        Ok(())
    }

    /// Decodes a reading. The bytes come from a peer, so all input is validated.
    fn decode(bytes: &[u8]) -> Result<Reading, CodecFault> {
        let text = std::str::from_utf8(bytes).map_err(CodecFault::decode)?;
        let (sensor, rest) = take_line(text, "sensor=")?;
        let (celsius, rest) = take_line(rest, "celsius=")?;
        if !rest.is_empty() {
            return Err(CodecFault::Trailing { extra: rest.len() });
        }
        let celsius = celsius.parse().map_err(CodecFault::decode)?;
        Ok(Reading { sensor: sensor.to_owned(), celsius })
    }
}

fn take_line<'a>(text: &'a str, name: &str) -> Result<(&'a str, &'a str), CodecFault> {
    let value = text.strip_prefix(name).and_then(|rest| rest.split_once('\n'));
    value.ok_or_else(|| CodecFault::Decode(format!("missing line `{name}`")))
}

impl Codec<MalformedReading> for Lines {
    const NAME: &'static str = "lines";

    fn encode(reading: &MalformedReading, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        out.extend_from_slice(format!("sensor=kitchen\ncelsius={}\n", reading.0).as_bytes());
        Ok(())
    }

    fn decode(_: &[u8]) -> Result<MalformedReading, CodecFault> {
        Err(CodecFault::decode("malformed readings cannot be decoded"))
    }
}

remote_messages! {
    table SENSORS, codec = Lines;
    "sensors.v1.Reading" => Reading,
}

remote_messages! {
    table OTHERS, codec = Lines;
    "sensors.v1.Reading" => MalformedReading,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    check_decode_errors()?;

    // Two types share a wire name in this program, so each node selects its table explicitly. By
    // default, a node accepts all tables in the program.
    let home = Node::builder("Home").listen("tcp://127.0.0.1:0").codecs(SENSORS).start().await?;
    home.spawn("/user/warmer", async |reading: Reading, cx: &mut Context| {
        cx.reply(&Reading { celsius: reading.celsius + 1, ..reading })
    })?;
    let away = Node::builder("Home").listen("tcp://127.0.0.1:0").codecs(SENSORS).start().await?;
    let warmer = away.resolve(home.path("/user/warmer")?)?;

    let reading = Reading { sensor: "kitchen".into(), celsius: 20 };
    let warmed: Reading = warmer.ask(&reading, TIMEOUT).await?;
    println!("the temperature in the {} is {} degrees", warmed.sensor, warmed.celsius);
    assert_eq!(warmed, Reading { celsius: 21, ..reading });

    // If a message cannot be encoded, `tell` returns an error and sends nothing.
    let refused = warmer
        .tell(&Reading { sensor: "two\nlines".into(), celsius: 0 })
        .expect_err("a name with a line break should not encode");
    println!("{refused}");
    assert!(matches!(refused, TellError::Codec(e) if matches!(e.fault(), CodecFault::Encode(_))));

    // If a message cannot be decoded, the receiver drops the message and the ask fails with the
    // reason. The link stays up.
    let failed = warmer
        .ask::<_, Reading>(&MalformedReading("warm"), TIMEOUT)
        .await
        .expect_err("a non-numeric temperature should not decode");
    println!("{failed}");
    assert_eq!(failed, AskError::Failed(Reason::Undecodable));
    let again: Reading = warmer.ask(&warmed, TIMEOUT).await?;
    assert_eq!(again.celsius, 22);

    away.shutdown(TIMEOUT).await;
    home.shutdown(TIMEOUT).await;
    Ok(())
}

fn check_decode_errors() -> Result<(), Box<dyn Error>> {
    let registry = CodecRegistry::from_tables(&[SENSORS])?;
    let fault = |bytes: &[u8]| match registry.decode::<Reading>("lines:sensors.v1.Reading", bytes) {
        Err(DecodeError::Codec(error)) => error.fault().clone(),
        other => panic!("{other:?}"),
    };
    assert!(matches!(fault(b"sensor=kitchen\ncelsius=warm\n"), CodecFault::Decode(_)));
    assert!(matches!(fault(b"celsius=20\n"), CodecFault::Decode(_)));
    assert!(matches!(fault(b"\xff"), CodecFault::Decode(_)));
    let trailing = fault(b"sensor=kitchen\ncelsius=20\nkelvin=293\n");
    assert_eq!(trailing, CodecFault::Trailing { extra: 11 });
    Ok(())
}

const TIMEOUT: Duration = Duration::from_secs(5);
