//! The line protocol for devices and operators.

use std::time::SystemTime;

use tellwire::group::Published;
use tellwire::prelude::*;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::messages::{Command, GetStatus, Line, Registry, Route, Session, Update, Verdict};
use crate::session::{self, Connection, TIMEOUT};

/// Serves each connection on a task of its own.
pub(crate) async fn serve(node: Node, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(answer(node.clone(), socket))),
            Err(error) => {
                eprintln!("gateway: cannot accept a connection: {error}");
                tokio::time::sleep(TIMEOUT).await;
            }
        }
    }
}

async fn answer(node: Node, socket: TcpStream) -> Result<(), BoxError> {
    let (reader, writer) = socket.into_split();
    let mut writer = Writer(writer);
    if let Err(error) = handle(&node, Reader(BufReader::new(reader)), &mut writer).await {
        writer.line(&format!("ERROR {error}")).await?;
    }
    Ok(())
}

async fn handle(node: &Node, mut reader: Reader, writer: &mut Writer) -> Result<(), BoxError> {
    let Some(request) = reader.line().await? else { return Ok(()) };
    let sessions = |site| node.group(&format!("sessions/{site}")).typed::<Session>();
    match request.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["DEVICE", site, device] => {
            let (output, lines) = mpsc::channel(64);
            let connection = Connection {
                since: SystemTime::now(),
                site: site.into(),
                device: device.into(),
                output,
            };
            relay(node, connection, lines, reader, writer).await
        }
        ["WATCH", site] => watch(node, site, writer).await,
        ["SEND", device, text] => {
            let route = Route { device: device.into(), command: Command(text.into()) };
            let registry = node.group("registry").typed::<Registry>();
            writer.line(&registry.ask_any(&route, TIMEOUT).await??).await
        }
        ["SURVEY", site] => {
            for (session, status) in sessions(site).ask_all(&GetStatus, TIMEOUT).await? {
                writer.line(&format!("{session} {status:?}")).await?;
            }
            Ok(())
        }
        ["UPDATE", site] => {
            let sent = sessions(site).tell_all(&Update { parts: 50 })?;
            writer.line(&format!("{sent:?}")).await
        }
        _ => Err("expected DEVICE, WATCH, SEND, SURVEY or UPDATE, and the arguments".into()),
    }
}

/// Passes lines between a device and its session, until either ends.
async fn relay(
    node: &Node,
    connection: Connection,
    mut lines: mpsc::Receiver<String>,
    mut reader: Reader,
    writer: &mut Writer,
) -> Result<(), BoxError> {
    let session = session::start(node, connection)?;
    let inbound = async {
        while let Some(line) = reader.line().await? {
            session.send_local(Line(line)).await?;
        }
        Ok(())
    };
    let outbound = async {
        while let Some(line) = lines.recv().await {
            writer.line(&line).await?;
        }
        Ok(())
    };
    let result = tokio::select! {
        result = inbound => result,
        result = outbound => result,
    };
    session.stop();
    result
}

/// Reports a site's verdicts and online devices.
async fn watch(node: &Node, site: &str, writer: &mut Writer) -> Result<(), BoxError> {
    let mut verdicts = node.group(&format!("verdicts/{site}")).subscribe::<Verdict>().await?;
    let mut online = node.group(&format!("online/{site}")).presence_changes().await?;
    loop {
        let line = tokio::select! {
            Some(published) = verdicts.next() => match published {
                Published::Message(Verdict { reading, is_alarm }) => {
                    let level = if is_alarm { "ALARM" } else { "NORMAL" };
                    format!("{level} {} {}", reading.device, reading.value)
                }
                _gap => "GAP".to_owned(),
            },
            Some(devices) = online.next() => format!("ONLINE {}", devices.join(" ")),
            else => return Ok(()),
        };
        writer.line(&line).await?;
    }
}

struct Reader(BufReader<OwnedReadHalf>);

impl Reader {
    /// Returns the next line, or `None` at the end of the input.
    async fn line(&mut self) -> Result<Option<String>, BoxError> {
        let mut line = String::new();
        match (&mut self.0).take(MAX_LINE_BYTES).read_line(&mut line).await? {
            0 => Ok(None),
            _ if line.ends_with('\n') => Ok(Some(line.trim_end().to_owned())),
            _ => Err(format!("a line must end within {MAX_LINE_BYTES} bytes").into()),
        }
    }
}

struct Writer(OwnedWriteHalf);

impl Writer {
    async fn line(&mut self, line: &str) -> Result<(), BoxError> {
        Ok(self.0.write_all(format!("{line}\n").as_bytes()).await?)
    }
}

const MAX_LINE_BYTES: u64 = 1_024;
