//! What can be written on the command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use tellwire::event::Reason;

use crate::trouble::Trouble;

/// Asks running nodes about themselves and their cluster.
#[derive(Debug, Parser)]
#[command(version, after_help = CODES)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Print JSON: one document, or one a line with --follow
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Which node, and how to get there.
#[derive(Debug, Args)]
pub(crate) struct Place {
    /// The node to ask: HOST:PORT, tls://HOST:PORT, or its whole address
    #[arg(short, long, global = true, env = "TELLWIRE_NODE", default_value = USUAL_NODE)]
    pub(crate) node: String,
    /// The file with the shared secret of the cluster
    #[arg(
        long,
        global = true,
        env = "TELLWIRE_SECRET_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(crate) secret_file: Option<PathBuf>,
    /// The authority that signs the nodes' certificates, for tls://
    #[arg(long, global = true, env = "TELLWIRE_CA", hide_env_values = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// A certificate of your own
    #[arg(long, global = true, env = "TELLWIRE_CERT", hide_env_values = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Its private key
    // Whoever gives the key itself would have it printed as an unknown option.
    #[arg(
        long,
        global = true,
        env = "TELLWIRE_KEY",
        hide_env_values = true,
        value_name = "FILE",
        allow_hyphen_values = true
    )]
    pub(crate) key: Option<PathBuf>,
    /// Names that are trusted in the certificate of a node that does not name its host, with
    /// commas; a `*` at the end stands for any rest
    #[arg(long, global = true, env = "TELLWIRE_ALLOW", value_name = "NAMES")]
    pub(crate) allow: Option<String>,
    /// How many seconds to wait for a reply to `ask`
    #[arg(long, global = true, default_value = "5", value_parser = seconds, value_name = "SECONDS")]
    pub(crate) wait: Duration,
}

/// A message, and whom it is for.
#[derive(Debug, Args)]
pub(crate) struct Letter {
    /// The actor: /user/cart, or with the address of its node
    pub(crate) path: String,
    /// The type of the message, such as shop.v1.AddItem or 'Option<shop.v1.AddItem>'
    pub(crate) manifest: String,
    /// The message in JSON; - reads it from standard input
    pub(crate) message: String,
    /// The key of an entity; the path is that of its kind then: /entity/cart
    #[arg(long, value_name = "KEY")]
    pub(crate) entity: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Who is in the cluster, and how far
    Members,
    /// What keeps the cluster from being whole
    Explain {
        /// Nodes to ask as well; those that are no members need HOST:PORT
        nodes: Vec<String>,
        /// Show all that the node knows
        #[arg(long)]
        full: bool,
        /// How many members have to be up
        #[arg(long, value_name = "MEMBERS")]
        expect: Option<usize>,
    },
    /// The links of a node: round trips, what waits, what went wrong
    Associations {
        /// Another member
        member: Option<String>,
    },
    /// Groups and singletons, with their actors
    Groups,
    /// What a node has of each kind of entities: how many, shards, what waits
    Entities {
        /// Another member
        member: Option<String>,
    },
    /// Which node has an entity
    Where {
        /// The kind of the entity
        kind: String,
        /// Its key
        // `--key` has that name already.
        #[arg(value_name = "KEY")]
        entity: String,
    },
    /// What was not delivered lately, and why
    DeadLetters {
        /// Another member
        member: Option<String>,
        /// Go on with what comes
        #[arg(short, long)]
        follow: bool,
    },
    /// What has happened lately
    Events {
        /// Another member
        member: Option<String>,
        /// Go on with what comes
        #[arg(short, long)]
        follow: bool,
    },
    /// Tells, queues and round trips of each member, every second
    Top {
        /// End after so many seconds
        #[arg(long, value_name = "SECONDS")]
        rounds: Option<u32>,
    },
    /// Tell an actor something
    Tell(Letter),
    /// Ask an actor, and print its reply
    Ask(Letter),
    /// Show the messages that a node exchanges with a peer, until ctrl-c
    Record {
        /// The peer, as `tellwire associations` names it
        peer: String,
        /// Write them to a new file as well
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
        /// With what the messages say, which `replay` needs
        #[arg(long)]
        payloads: bool,
        /// End after so many seconds
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        seconds: Option<Duration>,
    },
    /// Send recorded messages to a node again, and compare the replies
    Replay {
        /// What `record --to` has written
        file: PathBuf,
        /// Send what the recorded node had sent, and not what it had received
        #[arg(long)]
        sent: bool,
        /// Leave the pauses out; at most eight asks wait for a reply at a time
        #[arg(long)]
        fast: bool,
        /// Send them even to the node that was recorded, or to one that works in a cluster
        #[arg(long)]
        again: bool,
        /// Only print what is in the file
        #[arg(long, conflicts_with_all = ["sent", "fast", "again"])]
        show: bool,
    },
    /// The records that followers of the node's journals have failed with too often
    SetAside,
    /// Give followers again what was set aside for them
    TryAgain {
        /// The name of the journal
        journal: String,
        /// One of its records, and not all
        number: Option<u64>,
    },
    /// Keep nothing in a journal any more for a follower that is gone for good
    Forget {
        /// The name of the journal
        journal: String,
        /// The whole path of the follower, or 'group NAME'
        follower: String,
    },
    /// Have the node that is asked join a cluster, or form one if its own address comes first
    Join {
        /// Where members are, in the order that all nodes list them
        #[arg(required = true)]
        seeds: Vec<String>,
    },
    /// Have a member leave the cluster in order; its program goes on
    Leave {
        /// Which one
        member: String,
    },
    /// Declare a member dead that will not come back; if it still runs, there may be two clusters
    Down {
        /// Which one
        member: String,
    },
    /// How long a question to a node takes
    Ping {
        /// Another member, through the first one
        member: Option<String>,
    },
    /// Print completions for a shell
    Completions {
        /// Which shell
        shell: Shell,
    },
    /// Print the manual page
    Man,
}

impl Place {
    /// Returns what helps if no node answers a command, and this is why.
    pub(crate) fn advice(&self, command: &Command, why: &str) -> &'static str {
        if self.ca.is_none() && why.contains("speaks TLS") {
            "; to ask it over TLS, give --ca, and mostly --cert and --key too, or TELLWIRE_CA, \
             TELLWIRE_CERT and TELLWIRE_KEY"
        } else if why.contains("the certificate of the node that calls itself") {
            "; to trust such a name, give --allow NAME, or TELLWIRE_ALLOW"
        } else if command.address().is_none() && self.node == USUAL_NODE {
            "; if the node listens at another address, name it: --node HOST:PORT, or TELLWIRE_NODE"
        } else {
            ""
        }
    }
}

impl Arguments {
    /// Reads the command line, or ends the program. A variable that is empty counts as not set.
    pub(crate) fn read() -> Self {
        let value = |argument: &Arg| argument.get_env().and_then(std::env::var_os);
        let without_empty = |argument: Arg| match value(&argument) {
            Some(value) if value.to_string_lossy().trim().is_empty() => argument.env(None),
            _ => argument,
        };
        let matches = Self::command().mut_args(without_empty).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

impl Letter {
    /// Adds what helps if an entity was not reached.
    pub(crate) fn advise(&self, trouble: Trouble) -> Trouble {
        let local = split(&self.path).map_or(&*self.path, |(_, local)| local);
        let (end, advice) = match self.entity {
            None => ("does not say for which key it is", ": add --entity KEY"),
            Some(_) => (
                Reason::UnknownPath.text(),
                "; ask a node that runs entities of this kind: `tellwire where` names one",
            ),
        };
        match trouble {
            Trouble::Refused(why) if local.starts_with("/entity/") && why.ends_with(end) => {
                Trouble::Refused(why + advice)
            }
            trouble => trouble,
        }
    }
}

impl Command {
    /// Returns the address that the path of an actor names, which is then the node to talk to.
    pub(crate) fn address(&self) -> Option<String> {
        let (Self::Tell(letter) | Self::Ask(letter)) = self else { return None };
        Some(split(&letter.path)?.0.to_owned())
    }
}

/// Splits the address of a node from the path of an actor there.
pub(crate) fn split(path: &str) -> Option<(&str, &str)> {
    let scheme = path.find("://").map_or(0, |at| at + 3);
    let end = scheme + path[scheme..].find('/')?;
    // Without a port it is no address, but a path without its first slash.
    path[scheme..end].contains(':').then(|| path.split_at(end))
}

fn seconds(text: &str) -> Result<Duration, String> {
    let number = text.trim().trim_end_matches('s').trim_end();
    let seconds = number.parse().map_err(|_| "write a number of seconds")?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

/// Where a node of this machine answers, if nothing else is said.
const USUAL_NODE: &str = "127.0.0.1:2551";
const CODES: &str = "\
Exit codes:
  0  done; explain: nothing is wrong
  1  explain: something is wrong; replay: something has changed
  2  the command line is wrong
  3  the node was not reached, or has not answered
  4  the node, or the actor, refuses
  5  the link was lost, or no answer came: the order may have been taken; look at `tellwire members`
  130  ended by ctrl-c

The node has to call `.admin(Peers::Trusted)` on its builder; tell and ask work without.";
