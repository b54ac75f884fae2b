//! Implements the `Transport` trait over Unix domain sockets, with the scheme `unix`.
//!
//! ```text
//! cargo run --example custom_transport
//! ```
//!
//! A node asks another over the new transport and prints `twice 21 is 42`. The address
//! `unix://Home@localhost:7` maps to the socket `localhost-7` in a shared directory. For real use,
//! the feature `unix` provides a built-in transport.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

#[cfg(not(unix))]
fn main() {
    println!("Unix domain sockets are not available on this platform");
}

#[cfg(unix)]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    tokio::runtime::Runtime::new()?.block_on(unix::run())
}

#[cfg(unix)]
mod unix {
    use std::fs;
    use std::io;
    use std::path::PathBuf;
    use std::time::Duration;

    use tellwire::node::{Context, Node};
    use tellwire::transport::{Link, Listener, Privacy, Transport, TransportError};
    use tellwire::{Address, Endpoint, async_trait};
    use tokio::net::{UnixListener, UnixStream};

    /// A transport for processes that share a socket directory.
    #[derive(Debug, Clone)]
    struct UnixSockets {
        directory: PathBuf,
    }

    impl UnixSockets {
        fn socket(&self, endpoint: &Endpoint) -> PathBuf {
            self.directory.join(format!("{}-{}", endpoint.host(), endpoint.port()))
        }

        fn bind(&self, endpoint: Endpoint) -> Result<Box<dyn Listener>, TransportError> {
            let path = self.socket(&endpoint);
            match UnixListener::bind(&path) {
                Ok(listener) => Ok(Box::new(Socket { endpoint, path, listener })),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    Err(TransportError::AddressInUse { endpoint })
                }
                Err(source) => Err(TransportError::Bind { endpoint, source }),
            }
        }
    }

    #[async_trait]
    impl Transport for UnixSockets {
        fn scheme(&self) -> &'static str {
            SCHEME
        }

        /// Reports the same privacy level as TCP, because protection depends on the directory's
        /// permissions.
        fn privacy(&self) -> Privacy {
            Privacy::Plaintext
        }

        async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
            TransportError::check_scheme(SCHEME, endpoint.scheme())?;
            if endpoint.port() > 0 {
                return self.bind(endpoint.clone());
            }
            let mut ports = (1..=u16::MAX).map(|port| self.bind(endpoint.with_port(port)));
            let bound =
                ports.find(|bound| !matches!(bound, Err(TransportError::AddressInUse { .. })));
            bound
                .unwrap_or_else(|| Err(TransportError::AddressInUse { endpoint: endpoint.clone() }))
        }

        async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
            TransportError::check_scheme(SCHEME, address.scheme())?;
            let endpoint = address.endpoint();
            match UnixStream::connect(self.socket(&endpoint)).await {
                Ok(stream) => Ok(link(stream, endpoint.to_string())),
                Err(source) => Err(TransportError::Unreachable { endpoint, source }),
            }
        }
    }

    /// A listener that removes its socket file when dropped.
    #[derive(Debug)]
    struct Socket {
        endpoint: Endpoint,
        path: PathBuf,
        listener: UnixListener,
    }

    #[async_trait]
    impl Listener for Socket {
        fn endpoint(&self) -> &Endpoint {
            &self.endpoint
        }

        async fn accept(&mut self) -> Result<Link, TransportError> {
            match self.listener.accept().await {
                Ok((stream, _)) => Ok(link(stream, "a local process".to_owned())),
                Err(source) => Err(TransportError::Accept { source }),
            }
        }
    }

    impl Drop for Socket {
        fn drop(&mut self) {
            if let Err(error) = fs::remove_file(&self.path) {
                eprintln!("failed to remove {}: {error}", self.path.display());
            }
        }
    }

    fn link(stream: UnixStream, remote: String) -> Link {
        let (reader, writer) = stream.into_split();
        Link::new(reader, writer, remote)
    }

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Double(u32);

    tellwire::remote_messages! {
        table NUMBERS, codec = tellwire::codec::Bincode;
        "numbers.v1.Double" => Double,
    }

    pub(crate) async fn run() -> Result<(), Box<dyn std::error::Error>> {
        let directory = std::env::temp_dir().join(format!("tellwire-{}", std::process::id()));
        fs::create_dir_all(&directory)?;
        let sockets = UnixSockets { directory: directory.clone() };

        let builder =
            || Node::builder("Home").listen("unix://localhost:0").transport(sockets.clone());
        let ada = builder().start().await?;
        let bob = builder().start().await?;
        println!("{} asks {}", bob.address(), ada.address());
        ada.spawn("/user/twice", async |Double(n): Double, cx: &mut Context| {
            cx.reply(&Double(n * 2))
        })?;
        let twice = bob.resolve(ada.path("/user/twice")?)?;
        let Double(answer) = twice.ask(&Double(21), TIMEOUT).await?;
        println!("twice 21 is {answer}");
        assert_eq!(answer, 42);
        assert_eq!(fs::read_dir(&directory)?.count(), 2);

        bob.shutdown(TIMEOUT).await;
        ada.shutdown(TIMEOUT).await;
        // Fails unless both listeners have removed their sockets.
        fs::remove_dir(&directory)?;
        Ok(())
    }

    const SCHEME: &str = "unix";
    const TIMEOUT: Duration = Duration::from_secs(5);
}
