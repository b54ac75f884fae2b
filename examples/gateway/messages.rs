//! The protocols of the gateway, and their messages.

use std::fmt;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tellwire::prelude::*;

protocol! {
    /// A singleton that knows the session of each device, and ends a device's older session.
    pub(crate) Registry, trait RegistryActor {
        claim: Claim,
        route(later): Route => String | Offline,
        ended(local): Terminated,
    }
}

protocol! {
    /// The actor of one connected device.
    pub(crate) Session, trait SessionActor {
        command(later): Command => String | Offline,
        status: GetStatus => Status,
        update: Update,
        replaced: Replaced,
        line(local): Line,
        scored(local): Scored,
        idle(local): Idle,
    }
}

protocol! {
    /// A child of a session, which sends firmware in parts.
    pub(crate) Upload, trait UploadActor {
        next_part(local): NextPart,
    }
}

protocol! {
    /// A pool of interchangeable workers.
    pub(crate) Analyzer, trait AnalyzerActor {
        analyze: Reading => Verdict,
    }
}

/// Registers a session. A session may send the same claim several times.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) device: String,
    pub(crate) session: TypedPath<Session>,
    /// When the device connected. The latest connection wins.
    pub(crate) since: SystemTime,
}

/// Passes a command to the session of a device.
#[derive(Serialize, Deserialize)]
pub(crate) struct Route {
    pub(crate) device: String,
    pub(crate) command: Command,
}

/// A command for a device. The reply follows the device's acknowledgement.
#[derive(Serialize, Deserialize)]
pub(crate) struct Command(pub(crate) String);

#[derive(Serialize, Deserialize)]
pub(crate) struct GetStatus;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) device: String,
    pub(crate) scored: u64,
    pub(crate) failed: u64,
}

/// Starts an upload of firmware, which replaces a running upload.
#[derive(Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) parts: u32,
}

/// Ends a session whose device has a later connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct Replaced;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) device: String,
    pub(crate) value: f64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) reading: Reading,
    pub(crate) is_alarm: bool,
}

/// The refusal of a command for a device that is not connected.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Offline;

impl std::error::Error for Offline {}

impl fmt::Display for Offline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the device is offline")
    }
}

remote_messages! {
    table GATEWAY, codec = Bincode;
    "gateway.v1.Claim" => Claim,
    "gateway.v1.Route" => Route,
    "gateway.v1.Command" => Command,
    "gateway.v1.GetStatus" => GetStatus,
    "gateway.v1.Status" => Status,
    "gateway.v1.Update" => Update,
    "gateway.v1.Replaced" => Replaced,
    "gateway.v1.Reading" => Reading { evolve },
    "gateway.v1.Verdict" => Verdict { evolve },
    "gateway.v1.Offline" => Offline,
}

// The messages of local rows never leave the process, so they need no serialization.

/// A line from the device.
pub(crate) struct Line(pub(crate) String);

/// The result of an ask to the analyzers.
pub(crate) struct Scored(pub(crate) Result<Verdict, RouteAskError>);

#[derive(Clone)]
pub(crate) struct Idle;

#[derive(Clone)]
pub(crate) struct NextPart;
