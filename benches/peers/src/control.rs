//! The control connection between the two processes, used to start a run and to fetch the
//! receiver's results. Control traffic is not measured.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::Failure;
use crate::arrivals::{Report, Tally};

/// The sender's end of the control connection.
pub(crate) struct Control(BufReader<TcpStream>);

impl Control {
    pub(crate) fn connect(address: &str) -> Result<Self, Failure> {
        Ok(Self(BufReader::new(TcpStream::connect(address)?)))
    }

    /// Prepares the receiver for a run of `tells` messages.
    pub(crate) fn begin(&mut self, tells: u64) -> Result<(), Failure> {
        self.request(&format!("begin {tells}"))?;
        Ok(())
    }

    /// Waits for the run to finish on the receiver, and returns the receiver's results.
    pub(crate) fn report(&mut self) -> Result<Report, Failure> {
        let line = self.request("report")?;
        let values: Result<Vec<u64>, _> = line.split_whitespace().map(str::parse).collect();
        let [arrived, lost, reordered, steps_back, duplicates, timed, nanos, cpu] = values?[..]
        else {
            return Err(format!("invalid report from the receiver: {line}").into());
        };
        Ok(Report { arrived, lost, reordered, steps_back, duplicates, timed, nanos, cpu })
    }

    fn request(&mut self, command: &str) -> Result<String, Failure> {
        writeln!(self.0.get_mut(), "{command}")?;
        let mut response = String::new();
        self.0.read_line(&mut response)?;
        Ok(response)
    }
}

/// Prints the receiver's address and the control address, then serves senders sequentially until
/// standard input closes.
pub(crate) fn serve(address: &str, tally: &Tally) -> Result<(), Failure> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{address} {}", listener.local_addr()?);
    std::thread::spawn(|| {
        let result = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(i32::from(result.is_err()))
    });
    for stream in listener.incoming() {
        serve_sender(stream?, tally)?;
    }
    Ok(())
}

fn serve_sender(stream: TcpStream, tally: &Tally) -> Result<(), Failure> {
    let mut output = stream.try_clone()?;
    for line in BufReader::new(stream).lines() {
        let line = line?;
        if let Some(tells) = line.strip_prefix("begin ") {
            tally.begin(tells.parse()?);
            writeln!(output, "ready")?;
        } else {
            writeln!(output, "{}", format_report(&tally.report()))?;
        }
    }
    Ok(())
}

/// Formats the report's fields in the order expected by `Control::report`.
fn format_report(report: &Report) -> String {
    let Report { arrived, lost, reordered, steps_back, duplicates, timed, nanos, cpu } = report;
    format!("{arrived} {lost} {reordered} {steps_back} {duplicates} {timed} {nanos} {cpu}")
}
