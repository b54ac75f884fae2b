//! The session of a connected device, and its child that uploads firmware.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use tellwire::node::TypedActor;
use tellwire::prelude::*;
use tokio::sync::mpsc;

use super::messages::{
    Analyzer, Claim, Command, GetStatus, Idle, Line, NextPart, Offline, Reading, Registry,
    Replaced, Scored, Session, SessionActor, Status, Update, Upload, UploadActor,
};

/// The timeout of every ask.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The connection of a device.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) since: SystemTime,
    pub(crate) site: String,
    pub(crate) device: String,
    /// The lines for the device. The channel closes when the session has ended.
    pub(crate) output: mpsc::Sender<String>,
}

/// Starts the session of a connection.
pub(crate) fn start(node: &Node, connection: Connection) -> Result<TypedActor<Session>, BoxError> {
    let path = format!("/user/sessions/{}", node.unique_name());
    let factory = move || Connected {
        connection: connection.clone(),
        status: Status { device: connection.device.clone(), scored: 0, failed: 0 },
        commands: 0,
        unacknowledged: BTreeMap::new(),
    };
    Ok(node.serve(Session, path, factory).max_restarts(3).spawn()?)
}

struct Connected {
    connection: Connection,
    status: Status,
    /// The number of the latest command.
    commands: u64,
    unacknowledged: BTreeMap<u64, Reply<Result<String, Offline>>>,
}

impl SessionActor for Connected {
    async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        let Connection { site, device, since, .. } = &self.connection;
        cx.group(&format!("sessions/{site}")).join(cx.path())?;
        cx.present_as(&format!("online/{site}"), device).await?;
        // The registry loses its state in a failover, so each of its runs needs the claim.
        let claim = Claim { device: device.clone(), session: Session::me(cx)?, since: *since };
        cx.announce(&cx.group("registry").typed::<Registry>(), claim)?;
        Ok(Session::start_timer(cx, "idle", Schedule::after(IDLE_TIMEOUT), Idle)?)
    }

    async fn line(&mut self, Line(line): Line, cx: &mut Context) -> Result<(), BoxError> {
        Session::start_timer(cx, "idle", Schedule::after(IDLE_TIMEOUT), Idle)?;
        let device = self.connection.device.clone();
        match line.split_once(' ') {
            Some(("READ", value)) => {
                let reading = Reading { device, value: value.parse()? };
                let pool = cx.group("analyzers").typed::<Analyzer>().repeat_lost_asks();
                Session::pipe(cx, async move { Scored(pool.ask_any(&reading, TIMEOUT).await) })?;
            }
            Some(("ACK", number)) => {
                let reply = self.unacknowledged.remove(&number.parse()?);
                reply.ok_or("no such command")?.send(&Ok(format!("done by {device}")))?;
            }
            None if line == "PANIC" => panic!("a deliberate bug, which shows a restart"),
            _ => return Err("expected `READ value` or `ACK number`".into()),
        }
        Ok(())
    }

    async fn scored(&mut self, Scored(verdict): Scored, cx: &mut Context) -> Result<(), BoxError> {
        let verdict = verdict.inspect_err(|_| self.status.failed += 1)?;
        self.status.scored += 1;
        cx.publish(&format!("verdicts/{}", self.connection.site), &verdict)?;
        Ok(())
    }

    async fn command(
        &mut self,
        Command(text): Command,
        reply: Reply<Result<String, Offline>>,
        _: &mut Context,
    ) -> Result<(), BoxError> {
        self.commands += 1;
        if self.connection.output.try_send(format!("DO {} {text}", self.commands)).is_err() {
            return Ok(reply.send(&Err(Offline))?);
        }
        self.unacknowledged.retain(|_, reply| !reply.is_cancelled());
        self.unacknowledged.insert(self.commands, reply);
        Ok(())
    }

    async fn status(&mut self, _: GetStatus, _: &mut Context) -> Result<Status, BoxError> {
        Ok(self.status.clone())
    }

    async fn update(&mut self, update: Update, cx: &mut Context) -> Result<(), BoxError> {
        let output = self.connection.output.clone();
        let factory = move || Parts { remaining: update.parts, output: output.clone() };
        // The child replaces a running child of the same name.
        cx.serve(Upload, "upload", factory).spawn()?;
        Ok(())
    }

    async fn replaced(&mut self, _: Replaced, cx: &mut Context) -> Result<(), BoxError> {
        cx.stop();
        Ok(())
    }

    async fn idle(&mut self, _: Idle, cx: &mut Context) -> Result<(), BoxError> {
        cx.stop();
        Ok(())
    }
}

struct Parts {
    remaining: u32,
    output: mpsc::Sender<String>,
}

impl UploadActor for Parts {
    async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        Ok(Upload::start_timer(cx, "part", Schedule::every(PART_INTERVAL), NextPart)?)
    }

    async fn next_part(&mut self, _: NextPart, cx: &mut Context) -> Result<(), BoxError> {
        if self.remaining == 0 {
            cx.stop();
        } else if self.output.try_send(format!("PART {}", self.remaining)).is_ok() {
            // A slow device gets the part at a later tick. Waiting here would delay the parent,
            // which stops only after its child.
            self.remaining -= 1;
        }
        Ok(())
    }
}

/// How long a device may stay silent before its session ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const PART_INTERVAL: Duration = Duration::from_millis(100);
