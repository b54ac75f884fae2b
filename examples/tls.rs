//! Connects processes with mutual TLS, renews a certificate without a restart, and refuses an
//! untrusted peer.
//!
//! ```text
//! cargo run --features tls --example tls
//! ```
//!
//! The example creates a certificate authority in a temporary directory. bob and cleo greet ada;
//! then ada's certificate is replaced, and dan sees the new certificate. mallory has a certificate
//! from another authority, and prints the reason for the refused handshake.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde::{Deserialize, Serialize};
use tellwire::prelude::*;
use tellwire::settings::Preset;
use tellwire::transport::{Identity, Tls};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

#[derive(Serialize, Deserialize)]
struct Text(String);

remote_messages! {
    table GREETINGS, codec = Bincode;
    "greetings.v1.Text" => Text,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        [] => run_scenario().await,
        [name, directory] => member(name, Path::new(directory), None).await,
        [name, directory, seed] => member(name, Path::new(directory), Some(seed.parse()?)).await,
        _ => Err("usage: tls".into()),
    }
}

/// Creates the certificates, and starts the processes sequentially.
async fn run_scenario() -> Result<(), Box<dyn Error>> {
    let directory =
        TempDir(std::env::temp_dir().join(format!("tellwire-tls-{}", std::process::id())));
    fs::create_dir_all(&directory.0)?;
    let trusted = authority("greetings")?;
    let untrusted = authority("somebody else")?;
    fs::write(directory.0.join("ca.pem"), trusted.pem())?;
    for name in ["ada", "bob", "cleo", "dan"] {
        issue(&trusted, name, &directory.0)?;
    }
    issue(&untrusted, "mallory", &directory.0)?;

    let mut running = Vec::new();
    let seed = start("ada", &directory.0, None, &mut running).await?;
    start("bob", &directory.0, Some(&seed), &mut running).await?;
    start("cleo", &directory.0, Some(&seed), &mut running).await?;
    println!("ada's certificate is renewed, and new connections see the new certificate:");
    issue(&trusted, "ada", &directory.0)?;
    // Nodes check their certificate files for changes once per second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    start("dan", &directory.0, Some(&seed), &mut running).await?;
    println!("mallory has a certificate from another authority:");
    start("mallory", &directory.0, Some(&seed), &mut running).await?;
    for mut child in running {
        drop(child.stdin.take());
        child.wait().await?;
    }
    Ok(())
}

/// Starts a node process, prints its status line, and returns its address.
async fn start(
    name: &str,
    directory: &Path,
    seed: Option<&str>,
    running: &mut Vec<Child>,
) -> Result<String, Box<dyn Error>> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(name).arg(directory).args(seed).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let mut lines =
        BufReader::new(child.stdout.take().ok_or("the node process has no stdout")?).lines();
    let address = lines.next_line().await?.ok_or("the node process printed no address")?;
    println!("{name}: {}", lines.next_line().await?.ok_or("the node process printed no status")?);
    running.push(child);
    Ok(address)
}

/// Runs a node until stdin closes.
async fn member(name: &str, directory: &Path, seed: Option<Address>) -> Result<(), Box<dyn Error>> {
    let file = |extension: &str| directory.join(format!("{name}.{extension}"));
    let identity = Identity::from_pem_files(file("pem"), file("key"), directory.join("ca.pem"))?;
    let greet =
        async |Text(guest): Text, cx: &mut Context| cx.reply(&Text(format!("hello {guest}")));
    let node = Node::builder("Greetings")
        .listen("tls://127.0.0.1:0")
        .transport(Tls::new(identity))
        .preset(Preset::Local)
        .spawn("/user/greeter", greet)
        .seeds(seed.iter())
        .start()
        .await?;
    println!("{}", node.address());
    match &seed {
        None => println!("waiting for the other nodes"),
        Some(seed) => println!("{}", greet_host(&node, name, seed).await?),
    }
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// Greets the node at `host`. Returns the reply with the peer's certificate names, or the reason
/// for the link failure.
async fn greet_host(node: &Node, name: &str, host: &Address) -> Result<String, Box<dyn Error>> {
    let greeter = node.resolve(format!("{host}/user/greeter"))?;
    let reply = greeter.ask_if_up(&Text(name.to_owned()), Duration::from_secs(5)).await;
    let association = node.associations().into_iter().find(|peer| peer.address == *host);
    let association = association.ok_or("no association")?;
    Ok(match reply {
        Ok(Text(reply)) => format!("{reply}, says {}", association.peer_names.join(", ")),
        Err(_) => association.last_failure.unwrap_or_default(),
    })
}

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Result<Authority, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    CertifiedIssuer::self_signed(params, KeyPair::generate()?)
}

/// Writes a new certificate and key for a node. The certificate contains the node's IP address and
/// a unique DNS name.
fn issue(authority: &Authority, name: &str, directory: &Path) -> Result<(), Box<dyn Error>> {
    let serial = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis();
    let names = vec!["127.0.0.1".to_owned(), format!("{name}-{serial}.greetings")];
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(names)?.signed_by(&key, authority)?;
    fs::write(directory.join(format!("{name}.pem")), certificate.pem())?;
    fs::write(directory.join(format!("{name}.key")), key.serialize_pem())?;
    Ok(())
}

/// A directory that is removed on drop.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            println!("failed to remove {}: {error}", self.0.display());
        }
    }
}
