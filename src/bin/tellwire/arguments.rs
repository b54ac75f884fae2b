//! The commands and options of the command line. Their doc comments are the help texts, from which
//! `docs/reference/command-line.md` is generated.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use tellwire::admin::lacks_entity_key;
use tellwire::diagnostic::Code;
use tellwire::event::Reason;
use tellwire_proto::config::parse_duration;

use crate::error::exit_with;

/// Inspects and manages running tellwire nodes.
#[derive(Debug, Parser)]
#[command(version, after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) options: ConnectOptions,
    /// Print JSON: a single document, or a document per line with --follow
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The node to connect to, and the credentials for it.
#[derive(Debug, Args)]
pub(crate) struct ConnectOptions {
    /// The node to connect to: HOST:PORT, tls://HOST:PORT, or a full node address
    #[arg(
        short,
        long,
        global = true,
        env = "TELLWIRE_NODE",
        hide_env_values = true,
        default_value = DEFAULT_NODE
    )]
    pub(crate) node: String,
    /// The URL of the cluster's PostgreSQL database, in which to find and authenticate the nodes
    #[arg(
        long,
        global = true,
        env = "TELLWIRE_DATABASE",
        hide_env_values = true,
        value_name = "URL"
    )]
    pub(crate) database: Option<String>,
    /// The system to connect to, if several use the database
    #[arg(long, global = true, env = "TELLWIRE_SYSTEM", value_name = "NAME")]
    pub(crate) system: Option<String>,
    /// File containing the secret that the node must have. Without this option, the command uses
    /// the secret in TELLWIRE_SECRET_FILE, or else the secret of its user, and requires it only on
    /// loopback
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Connect to a tcp:// node through a port forward or a load balancer, or to one on loopback
    /// that does not prove a secret, such as another user's node or a container
    #[arg(long, global = true, env = "TELLWIRE_ALLOW_PLAINTEXT", hide_env_values = true)]
    pub(crate) allow_plaintext: bool,
    /// Certificate of the authority that signs the nodes' certificates, for tls://
    #[arg(long, global = true, env = "TELLWIRE_CA", hide_env_values = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate, for tls://
    #[arg(long, global = true, env = "TELLWIRE_CERT", hide_env_values = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the client certificate
    // Hyphen values are allowed, because a PEM key that is passed instead of a path would otherwise
    // be printed in the error about an unknown option.
    #[arg(
        long,
        global = true,
        env = "TELLWIRE_KEY",
        hide_env_values = true,
        value_name = "FILE",
        allow_hyphen_values = true
    )]
    pub(crate) key: Option<PathBuf>,
    /// Comma-separated certificate names to trust when a node's certificate does not name its host;
    /// a trailing `*` matches any suffix
    #[arg(long, global = true, env = "TELLWIRE_ALLOW", value_name = "NAMES")]
    pub(crate) allow: Option<String>,
    /// Timeout for the reply to `ask`, in seconds or as a duration such as 500ms
    #[arg(
        long,
        global = true,
        default_value = "5",
        value_parser = parse_seconds,
        value_name = "SECONDS"
    )]
    pub(crate) wait: Duration,
}

/// A message and its recipient.
#[derive(Debug, Args)]
pub(crate) struct MessageArgs {
    /// The actor's path, such as /user/cart, optionally preceded by a node address
    pub(crate) path: String,
    /// The message type, such as shop.v1.AddItem or 'Option<shop.v1.AddItem>'
    pub(crate) manifest: String,
    /// The message as JSON, or - to read from standard input
    pub(crate) message: String,
    /// Send to the entity with this key; the path then names the kind, as in /entity/cart
    #[arg(long, value_name = "KEY")]
    pub(crate) entity: Option<String>,
    /// Send the message even if its Rust type does not have some of the keys
    #[arg(long)]
    pub(crate) ignore_unknown_fields: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the cluster's members and their status
    Members,
    /// Diagnose problems in the cluster
    Explain {
        /// Query these nodes instead of all other members; a non-member needs HOST:PORT
        nodes: Vec<String>,
        /// Also show each node's full view of the membership
        #[arg(long)]
        full: bool,
        /// Report a problem unless exactly this many members are up
        #[arg(long, value_name = "MEMBERS")]
        expect: Option<usize>,
    },
    /// List a node's associations, with round-trip times, queued messages and errors
    Associations {
        /// Query this member instead of the connected node
        member: Option<String>,
    },
    /// List groups and singletons with their actors
    Groups,
    /// Show each host's entity count, shards and queued messages for each entity kind
    Entities {
        /// Show only this member
        member: Option<String>,
    },
    /// Show the node that hosts an entity
    Where {
        /// The entity kind
        kind: String,
        /// The entity key
        // The field cannot be named `key`, because the global option `--key` uses that name.
        #[arg(value_name = "KEY")]
        entity: String,
    },
    /// List recent undelivered messages and the reasons
    DeadLetters {
        /// Query this member instead of the connected node
        member: Option<String>,
        /// Keep printing new entries
        #[arg(short, long)]
        follow: bool,
    },
    /// List recent events
    Events {
        /// Query this member instead of the connected node
        member: Option<String>,
        /// Keep printing new entries
        #[arg(short, long)]
        follow: bool,
    },
    /// Show each member's message rates, queues, round-trip time and busiest keys, every second
    Top {
        /// Stop after this many seconds
        #[arg(long, value_name = "SECONDS")]
        rounds: Option<u32>,
    },
    /// Send a message to an actor
    #[command(after_help = TELL_EXIT_CODE)]
    Tell(MessageArgs),
    /// Send a message to an actor and print the reply
    Ask(MessageArgs),
    /// Show the messages between a node and a peer until Ctrl-C
    Record {
        /// The peer, as listed by `tellwire associations`
        peer: String,
        /// Also write the messages to a new file
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
        /// Include message payloads, which `replay` needs
        #[arg(long)]
        payloads: bool,
        /// Stop after this many seconds, or after a duration such as 5m
        #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
        seconds: Option<Duration>,
    },
    /// Send recorded messages to a node and compare the replies with the recording
    Replay {
        /// A file written by `record --to`
        file: PathBuf,
        /// Replay the messages that the recorded node sent, instead of the messages it received
        #[arg(long)]
        sent: bool,
        /// Skip the pauses between messages, with at most eight asks pending at a time
        #[arg(long)]
        fast: bool,
        /// Allow replaying to the recorded node, or to a member of a cluster with other members
        #[arg(long)]
        again: bool,
        /// Print the recording without sending anything
        #[arg(long, conflicts_with_all = ["sent", "fast", "again"])]
        show: bool,
    },
    /// List the keys of an entity kind, with the types and sizes of their stored states
    States(crate::states::ListArgs),
    /// Show, replace or delete the stored state of an entity
    State(crate::states::StateArgs),
    /// Rebuild the indexes of an entity kind; queries of an index fail until its build ends
    Reindex {
        /// The entity kind
        kind: String,
    },
    /// List the reminders, posts, requests and tasks that wait for an entity, up to 1,000
    Pending {
        /// The entity kind
        kind: String,
        /// The entity key; without a key, list the kind's oldest 100 messages
        #[arg(value_name = "KEY")]
        entity: Option<String>,
    },
    /// List the journal records or entity messages parked after repeated failures, up to 1,000
    Parked {
        /// List the reminders and posts of this entity kind instead of journal records
        #[arg(long)]
        kind: Option<String>,
    },
    /// Redeliver parked records to their followers, or parked messages to their entities
    Retry {
        /// The journal's name
        #[arg(required_unless_present = "kind", conflicts_with_all = ["kind", "id"])]
        journal: Option<String>,
        /// Redeliver only the record with this number
        number: Option<u64>,
        /// Redeliver the messages that `parked --kind` lists, instead of journal records
        #[arg(long)]
        kind: Option<String>,
        /// With --kind, redeliver only the message with this ID
        #[arg(long, requires = "kind")]
        id: Option<u64>,
    },
    /// Delete a parked reminder or post permanently
    Discard {
        /// The entity kind
        #[arg(long)]
        kind: String,
        /// The message's ID, as listed by `parked --kind`
        #[arg(long)]
        id: u64,
    },
    /// Stop retaining a journal's records for a follower that is permanently gone
    Forget {
        /// The journal's name
        journal: String,
        /// The follower's full path, or 'group NAME'
        follower: String,
    },
    /// Make the connected node join a cluster, or form a cluster if the node is the first seed
    Join {
        /// Seed addresses, in the same order as on all other nodes
        #[arg(required = true)]
        seeds: Vec<String>,
    },
    /// Make a member leave the cluster gracefully; the member's process keeps running
    Leave {
        /// The member to remove
        member: String,
    },
    /// Down a member that is permanently gone; downing a running member can cause a split brain
    Down {
        /// The member to down
        member: String,
    },
    /// Print the link to a node's dashboard, which contains a secret token
    Dashboard {
        /// Query this member instead of the connected node
        member: Option<String>,
    },
    /// Measure the round-trip time to a node
    Ping {
        /// Ping this member through the connected node
        member: Option<String>,
    },
    /// Work on a store directly, without a node
    #[command(subcommand)]
    Store(crate::store::StoreCommand),
    /// Print a shell completion script
    Completions {
        /// The shell to generate completions for
        shell: Shell,
    },
    /// Print the man page
    Man,
}

impl ConnectOptions {
    /// Returns the node that the user has named, if any.
    pub(crate) fn chosen_node(&self) -> Option<String> {
        (self.node != DEFAULT_NODE).then(|| self.node.clone())
    }

    /// Returns a hint to append to the error when no node answers. `cause` is the diagnostic code
    /// of the failure, if known.
    pub(crate) fn hint(&self, command: &Command, cause: Option<Code>) -> &'static str {
        if self.ca.is_none() && cause == Some(Code::TlsMismatch) {
            "; to connect over TLS, pass --ca and usually --cert and --key, or set TELLWIRE_CA, \
             TELLWIRE_CERT and TELLWIRE_KEY"
        } else if cause == Some(Code::TlsNameMismatch) {
            "; to trust this name, pass --allow NAME or set TELLWIRE_ALLOW"
        } else if command.address().is_none() && self.node == DEFAULT_NODE {
            "; if the node listens on another address, pass --node HOST:PORT or set TELLWIRE_NODE"
        } else {
            ""
        }
    }
}

impl Arguments {
    /// Parses the command line, or exits the process. An empty environment variable counts as
    /// unset.
    pub(crate) fn parse_or_exit() -> Self {
        let value = |argument: &Arg| argument.get_env().and_then(std::env::var_os);
        let without_empty = |argument: Arg| match value(&argument) {
            Some(value) if value.to_string_lossy().trim().is_empty() => argument.env(None),
            _ => argument,
        };
        let matches = Self::command().mut_args(without_empty).try_get_matches();
        let arguments = matches.and_then(|matches| Self::from_arg_matches(&matches));
        arguments.unwrap_or_else(|error| exit_with(&error))
    }
}

impl MessageArgs {
    /// Returns a hint to append to the error when a message to an entity fails with the given
    /// reason or error text.
    pub(crate) fn hint(&self, reason: Option<Reason>, text: &str) -> &'static str {
        let local = split_address(&self.path).map_or(&*self.path, |(_, local)| local);
        match self.entity {
            _ if !local.starts_with("/entity/") => "",
            None if lacks_entity_key(text) => ": add --entity KEY",
            Some(_) if reason == Some(Reason::UnknownPath) => {
                "; connect to a node that hosts entities of this kind: `tellwire where` shows one"
            }
            _ => "",
        }
    }
}

impl Command {
    /// Returns the node address in the recipient's path, if any. The command then connects to that
    /// node instead of `--node`.
    pub(crate) fn address(&self) -> Option<String> {
        let (Self::Tell(args) | Self::Ask(args)) = self else { return None };
        Some(split_address(&args.path)?.0.to_owned())
    }
}

/// Splits a full actor path into the node address and the local path. Returns `None` if the path
/// has no address.
pub(crate) fn split_address(path: &str) -> Option<(&str, &str)> {
    let scheme = path.find("://").map_or(0, |index| index + 3);
    let end = scheme + path[scheme..].find('/')?;
    // A prefix without a port is not an address, but a local path that lacks its leading slash.
    path[scheme..end].contains(':').then(|| path.split_at(end))
}

/// Parses a number of seconds, or a duration with units.
fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let duration = match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => parse_duration(text.trim()),
    };
    duration.ok_or("expected a number of seconds, or a duration such as 500ms")
}

/// The default for `--node`: a node on this machine.
const DEFAULT_NODE: &str = "127.0.0.1:2551";
const TELL_EXIT_CODE: &str = "\
Exit code 0 means that the connected node has accepted the message, not that the actor has handled \
it. A Python actor, or an entity on another host, may still fail to decode the message. Use `ask` \
to learn the outcome, or see `dead-letters` on the actor's host.";
const EXIT_CODES: &str = "\
Exit codes:
  0  success; explain: no problem was found; tell: the connected node accepted the message
  1  explain: a problem was found; replay: a reply differs from the recording
  2  invalid arguments
  3  the node or the database could not be reached or did not answer
  4  the node, the actor or the store refused the request
  5  the link was lost or timed out, and the command may have run; check `tellwire members`
  130  interrupted by Ctrl-C

The node must be built with `.admin(Peers::Trusted)`, except for tell, ask and store.";

#[cfg(test)]
mod tests;
