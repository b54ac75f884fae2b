//! Shared harness for the library comparison benchmarks: workloads, delivery counters and result
//! output. Each library has its own program, with these commands:
//!
//! ```text
//! PEER receive WORKLOAD                  prints "ADDRESS CONTROL", and exits when its input closes
//! PEER send ADDRESS CONTROL WORKLOAD     prints one line of results
//! ```
//!
//! Measured messages travel only through the library under test. The sender uses the socket at
//! `CONTROL` to announce the start of a run, and to fetch the receiver's counts at the end.
//! `README.md` describes the methodology.

#![forbid(unsafe_code)]

mod arrivals;
mod control;
mod measure;
mod workload;

use std::error::Error;
use std::sync::Arc;

use tokio::runtime::Builder;

pub use arrivals::Arrivals;

use arrivals::Tally;
use control::Control;

/// Any error. Every error aborts the run.
pub type Failure = Box<dyn Error + Send + Sync>;

/// A library under test. A value is the sending side, and `receive` starts the receiving side.
pub trait Peer: Clone + Send + Sync + 'static {
    /// The number of tells per run, chosen so that a run takes a few seconds.
    const TELLS: u64;
    /// The number of asks in each phase of a run: first sequential, then concurrent.
    const ASKS: u64;
    /// The resources that must stay alive while the receiving side runs.
    type Receiver;

    /// Starts the receiving side, which echoes asked notes, and has an actor that counts told notes
    /// for each element of `arrivals`. Returns its address.
    fn receive(
        arrivals: Vec<Arc<Arrivals>>,
    ) -> impl Future<Output = Result<(String, Self::Receiver), Failure>> + Send;

    /// Starts the sending side and resolves the echo and the counting actors at `address`.
    fn connect(
        address: String,
        actors: usize,
    ) -> impl Future<Output = Result<Self, Failure>> + Send;

    /// Sends the note `sequence` to a counting actor with the library's usual tell, waiting if the
    /// library applies backpressure.
    fn tell(&self, actor: usize, sequence: u64)
    -> impl Future<Output = Result<(), Failure>> + Send;

    /// Sends the note `sequence` to the first counting actor, and waits for its acknowledgement.
    /// The default implementation returns an error.
    fn tell_confirmed(&self, _sequence: u64) -> impl Future<Output = Result<(), Failure>> + Send {
        std::future::ready(Err("this library does not support acknowledged tells".into()))
    }

    /// Sends the note `sequence` as an ask, and expects the same note as the reply.
    fn ask(&self, sequence: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Returns the text of a note. The text and the sequence number total 100 bytes.
pub fn text() -> String {
    "x".repeat(TEXT_BYTES)
}

/// Runs the sender or the receiver, as selected on the command line.
///
/// # Errors
/// Returns [`Failure`] if the command line is invalid, the library fails, or the other process has
/// exited.
pub fn run<P: Peer>() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    match arguments[..] {
        ["receive", workload] => {
            let tally = Tally::new(workload::actors(workload), P::TELLS);
            let (address, receiver) = runtime.block_on(P::receive(tally.actors()))?;
            let served = control::serve(&address, &tally);
            drop(receiver);
            served
        }
        ["send", address, control, workload] => {
            let mut control = Control::connect(control)?;
            let peer =
                runtime.block_on(P::connect(address.to_owned(), workload::actors(workload)))?;
            println!("{}", workload::run(&runtime, &peer, &mut control, workload)?);
            // Exit explicitly, because some libraries do not shut down on their own.
            std::process::exit(0)
        }
        _ => {
            Err("usage: receive WORKLOAD | send ADDRESS CONTROL tells|many|yields|window|asks"
                .into())
        }
    }
}

const TEXT_BYTES: usize = 92;
