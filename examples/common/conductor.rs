//! The conductor of the `cluster` example: starts the member processes, and collects their
//! membership views.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Instant;

use tellwire::prelude::*;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpSocket;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;

use crate::failure::Failure;

/// The running member processes, and their membership views.
pub(crate) struct Conductor {
    started: Instant,
    members: BTreeMap<String, MemberProcess>,
    /// The socket that reserves each member's port, even while the member is down.
    ports: BTreeMap<String, TcpSocket>,
    output_sender: mpsc::Sender<OutputLine>,
    /// The output of all members.
    output: mpsc::Receiver<OutputLine>,
    /// The events since the last command.
    events: Vec<Event>,
}

/// A line printed by a member.
struct OutputLine {
    /// The member's name.
    name: String,
    /// The text, or `None` at the end of the output.
    line: Option<String>,
}

/// A reported membership event.
struct Event {
    /// The name of the affected member.
    member: String,
    /// The kind of the event, such as `Up`.
    kind: String,
}

struct MemberProcess {
    child: Child,
    /// The process's stdin. The process exits when the pipe closes.
    stdin: Option<ChildStdin>,
    address: Option<Address>,
    /// The member table that the process last reported, sorted by name.
    table: String,
}

impl Default for Conductor {
    fn default() -> Self {
        let started = Instant::now();
        let members = BTreeMap::new();
        let (output_sender, output) = mpsc::channel(64);
        Self { started, members, ports: BTreeMap::new(), output_sender, output, events: Vec::new() }
    }
}

impl Conductor {
    /// Starts a member, and waits until it prints its address. A restarted member gets the same
    /// address as before.
    pub(crate) async fn start(&mut self, name: &str) -> Result<(), Failure> {
        let endpoint = format!("tcp://127.0.0.1:{}", self.port(name)?);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--member", name, "--listen", endpoint.as_str()]).kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(forward_output(name.to_owned(), stdout, self.output_sender.clone()));
        }
        let stdin = child.stdin.take();
        let member = MemberProcess { child, stdin, address: None, table: String::new() };
        self.members.insert(name.to_owned(), member);
        while self.address(name).is_err() {
            self.read_line().await?;
        }
        Ok(())
    }

    /// Returns the address of a member.
    pub(crate) fn address(&self, name: &str) -> Result<Address, Failure> {
        let address = self.members.get(name).and_then(|member| member.address.clone());
        address.ok_or_else(|| Failure::run(format!("{name} has no address yet")))
    }

    /// Commands a member to join through `seeds`.
    pub(crate) async fn join(&mut self, name: &str, seeds: &[Address]) -> Result<(), Failure> {
        let seeds: String = seeds.iter().map(|seed| format!(" {seed}")).collect();
        self.send_command(name, &format!("join{seeds}\n")).await
    }

    /// Commands a member to leave, and waits for its process to exit.
    pub(crate) async fn leave(&mut self, name: &str) -> Result<(), Failure> {
        self.send_command(name, "leave\n").await?;
        self.wait_for_exit(name).await
    }

    /// Kills a member without warning.
    pub(crate) async fn kill(&mut self, name: &str) -> Result<(), Failure> {
        self.events.clear();
        if let Some(mut member) = self.members.remove(name) {
            member.child.kill().await?;
        }
        Ok(())
    }

    /// Stops all members, and waits for their processes to exit.
    pub(crate) async fn stop_all(&mut self) -> Result<(), Failure> {
        let names: Vec<String> = self.members.keys().cloned().collect();
        for member in self.members.values_mut() {
            drop(member.stdin.take());
        }
        for name in names {
            self.wait_for_exit(&name).await?;
        }
        Ok(())
    }

    /// Waits until each of the named members sees exactly these members, all Up.
    pub(crate) async fn wait_all_up(&mut self, names: &[&str]) -> Result<(), Failure> {
        let is_up = |member: &MemberProcess| {
            let rows = member.table.split_whitespace();
            rows.eq(names.iter().map(|name| format!("{name}=Up")))
        };
        while !names.iter().all(|name| self.members.get(*name).is_some_and(is_up)) {
            self.read_line().await?;
        }
        Ok(())
    }

    /// Fails unless each of the `events` was reported for `name` since the last command.
    pub(crate) fn expect_events(&self, name: &str, events: &[&str]) -> Result<(), Failure> {
        match events.iter().find(|event| !self.was_reported(name, event)) {
            Some(event) => {
                Err(Failure::run(format!("no member reported the event {event} for {name}")))
            }
            None => Ok(()),
        }
    }

    /// Fails if any of the `events` was reported for `name` since the last command.
    pub(crate) fn expect_no_events(&self, name: &str, events: &[&str]) -> Result<(), Failure> {
        match events.iter().find(|event| self.was_reported(name, event)) {
            Some(event) => Err(Failure::run(format!(
                "a member reported the unexpected event {event} for {name}"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the error for a run that has timed out, including each member's view.
    pub(crate) fn timeout_error(&self) -> Failure {
        let tables =
            self.members.iter().map(|(name, member)| format!("\n  {name}: {}", member.table));
        Failure::run(format!("timed out; the members' views are:{}", tables.collect::<String>()))
    }

    /// Returns the port of a member, and reserves a free port on the first call.
    fn port(&mut self, name: &str) -> io::Result<u16> {
        if let Some(socket) = self.ports.get(name) {
            return Ok(socket.local_addr()?.port());
        }
        // The operating system does not assign a bound port to other programs. The member can still
        // listen on 127.0.0.1, because this socket has the wildcard address and never listens.
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(([0, 0, 0, 0], 0).into())?;
        let port = socket.local_addr()?.port();
        self.ports.insert(name.to_owned(), socket);
        Ok(port)
    }

    fn was_reported(&self, name: &str, event: &str) -> bool {
        self.events.iter().any(|reported| reported.member == name && reported.kind == event)
    }

    async fn send_command(&mut self, name: &str, line: &str) -> Result<(), Failure> {
        self.events.clear();
        let stdin = self.members.get_mut(name).and_then(|member| member.stdin.as_mut());
        let stdin =
            stdin.ok_or_else(|| Failure::run(format!("{name} no longer accepts commands")))?;
        Ok(stdin.write_all(line.as_bytes()).await?)
    }

    /// Waits for a process to exit successfully, while reading the output of the other processes.
    async fn wait_for_exit(&mut self, name: &str) -> Result<(), Failure> {
        let Some(mut member) = self.members.remove(name) else { return Ok(()) };
        let status = loop {
            tokio::select! {
                status = member.child.wait() => break status?,
                result = self.read_line() => result?,
            }
        };
        if status.success() {
            Ok(())
        } else {
            Err(Failure::run(format!("{name} exited with {status}")))
        }
    }

    /// Reads and handles the next output line of any member. This method is cancel safe.
    async fn read_line(&mut self) -> Result<(), Failure> {
        let Some(OutputLine { name, line }) = self.output.recv().await else { return Ok(()) };
        let Some(member) = self.members.get_mut(&name) else { return Ok(()) };
        let line = match line {
            Some(line) => line,
            None if member.stdin.is_none() => return Ok(()),
            None => return Err(Failure::run(format!("{name} exited unexpectedly"))),
        };
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("at", address) => member.address = Some(address.parse()?),
            ("event", event) => {
                let (subject, kind) = event.split_once(' ').unwrap_or((event, ""));
                self.events.push(Event { member: subject.to_owned(), kind: kind.to_owned() });
            }
            ("table", table) => {
                let mut rows: Vec<&str> = table.split(' ').collect();
                rows.sort_unstable();
                member.table = rows.join("  ");
                if name == "ada" {
                    let elapsed = self.started.elapsed().as_secs_f32();
                    println!("{elapsed:5.1} s  {}", member.table.replace('=', " "));
                }
            }
            _ => return Err(Failure::run(format!("unexpected output from {name}: `{line}`"))),
        }
        Ok(())
    }
}

async fn forward_output(name: String, stdout: ChildStdout, output: mpsc::Sender<OutputLine>) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(line) = lines.next_line().await {
        let is_last = line.is_none();
        if output.send(OutputLine { name: name.clone(), line }).await.is_err() || is_last {
            return;
        }
    }
}
