//! Tests of failed connection attempts, and of how a node reports them.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::event::NodeEvent;
use tellwire::node::{AskError, Context};
use tellwire::transport::{InProcessNetwork, Link, Listener, Privacy, Transport, TransportError};
use tellwire::{Address, Endpoint, Node};

use crate::common::diagnostics::not_joined;
use crate::common::log::Log;
use crate::common::{Double, Doubled, LONG, Net, SYSTEM, association, event, until, within};

/// Runs `action`, and returns the reason of the next handshake refusal on `host`.
async fn refusal(host: &Node, action: impl FnOnce()) -> String {
    let mut events = host.events();
    action();
    let reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    reason.await
}

#[tokio::test]
async fn port_probes_are_not_reported_as_failures() {
    let nets = [
        Net::Tcp,
        #[cfg(feature = "tls")]
        Net::tls(),
    ];
    for net in nets {
        let (host, guest) = net.pair().await;
        let log = Log::start();
        for number in 0..40 {
            let stream = TcpStream::connect(("127.0.0.1", host.address().port())).unwrap();
            if number % 2 == 0 {
                // Close the connection with a reset, as many load balancers do.
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            }
        }
        // The host accepts the guest's connection after the probes, so the reply shows that the
        // probes were processed.
        let double =
            async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
        host.spawn("/user/double", double).unwrap();
        let double = guest.resolve(host.path("/user/double").unwrap()).unwrap();
        assert_eq!(double.ask(&Double(4), LONG).await, Ok(Doubled(8)));
        assert_eq!(host.stats().handshakes_refused, 0);
        assert_eq!(host.cluster().explain().await.unwrap().unproven, []);
        let text = log.text();
        assert!(!text.contains("connection ended before"), "{text}");
        assert!(!text.contains("connection closed before"), "{text}");
    }
}

#[tokio::test]
async fn refusal_identifies_http_and_proxy_protocol() {
    let host = Net::Tcp.node().await;
    for (request, expected) in [
        ("GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n", "speaks HTTP"),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "speaks HTTP"),
        ("PROXY TCP4 10.0.0.1 10.0.0.2 7 7\r\n", "PROXY protocol"),
        ("\r\n\r\n\0\r\nQUIT\n", "PROXY protocol"),
    ] {
        let mut stream = TcpStream::connect(("127.0.0.1", host.address().port())).unwrap();
        let reason = refusal(&host, || stream.write_all(request.as_bytes()).unwrap()).await;
        assert!(reason.contains(expected), "{reason}");
    }
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn tls_client_learns_that_node_has_no_tls_transport() {
    let host = Net::Tcp.node().await;
    let client = Net::tls().add_transport(Node::builder(SYSTEM).client());
    let client = client.allow_plaintext().start().await.unwrap();
    let target = client.resolve(host.path("/user/nobody").unwrap()).unwrap();
    let host_reason = refusal(&host, || {
        tokio::spawn(async move { target.ask_if_up::<_, Doubled>(&Double(4), LONG).await });
    });
    let advice = "127.0.0.1: no transport for scheme `tls`: call `transport(Tls::new(identity))`, \
                  which requires the `tls` feature; the peer is a client";
    assert_eq!(host_reason.await, advice);
    until("the link failure", || association(&client, &host.address()).last_failure.is_some())
        .await;
    let client_reason = association(&client, &host.address()).last_failure.unwrap();
    assert!(
        client_reason.contains("has no transport for the dialling node's scheme `tls`"),
        "{client_reason}"
    );
}

/// A transport whose listener returns the given errors from `accept` before accepting links.
#[derive(Debug, Default)]
struct FailingAccept(InProcessNetwork, Mutex<Vec<std::io::Error>>);

#[derive(Debug)]
struct FailingListener(Box<dyn Listener>, Vec<std::io::Error>);

#[async_trait::async_trait]
impl Transport for FailingAccept {
    fn scheme(&self) -> &'static str {
        self.0.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.0.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        let errors = std::mem::take(&mut *self.1.lock().unwrap());
        Ok(Box::new(FailingListener(self.0.listen(endpoint).await?, errors)))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.0.dial(to).await
    }
}

#[async_trait::async_trait]
impl Listener for FailingListener {
    fn endpoint(&self) -> &Endpoint {
        self.0.endpoint()
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        match self.1.pop() {
            Some(source) => Err(TransportError::Accept { source }),
            None => self.0.accept().await,
        }
    }
}

#[tokio::test]
async fn accept_failure_is_logged_with_the_os_error() {
    let log = Log::start();
    let errors = Mutex::new(vec![std::io::Error::other("Too many open files")]);
    let transport = FailingAccept(InProcessNetwork::new(), errors);
    let host = Node::builder(SYSTEM).listen("mem://host:1").transport(transport).start().await;
    until("the log line", || !log.lines_with(Code::NodeAcceptFailed).is_empty()).await;
    let lines = log.lines_with(Code::NodeAcceptFailed);
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert!(line.contains("Too many open files") && line.contains("mem://host:1"), "{line}");
    drop(host);
}

/// A transport whose dials never complete, and which resolves every name to two addresses.
#[derive(Debug)]
struct HangingDial;

#[async_trait::async_trait]
impl Transport for HangingDial {
    fn scheme(&self) -> &'static str {
        "mem"
    }

    fn privacy(&self) -> Privacy {
        Privacy::Local
    }

    async fn listen(&self, _: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        Err(TransportError::Closed)
    }

    async fn dial(&self, _: &Address) -> Result<Link, TransportError> {
        std::future::pending().await
    }

    async fn places(&self, address: &Address) -> Vec<Address> {
        let with_host =
            |host| Address::new(address.scheme(), address.system(), host, address.port()).unwrap();
        vec![with_host("10.0.0.7"), with_host("10.0.0.8")]
    }
}

#[tokio::test]
async fn dial_timeout_error_lists_resolved_addresses() {
    let client = Node::builder(SYSTEM).client().transport(HangingDial);
    let client = client.settings(tellwire::Settings::local()).start().await.unwrap();
    let target = client.resolve("mem://Test@web.shop:1/user/x").unwrap();
    let result = within("the ask to fail", target.ask_if_up::<_, Doubled>(&Double(4), LONG)).await;
    let reason = result.unwrap_err().to_string();
    assert!(reason.contains("`web.shop` resolves to 10.0.0.7, 10.0.0.8"), "{reason}");
}

#[tokio::test]
async fn ask_reports_a_listener_that_accepts_and_never_answers() {
    let hung = TcpListener::bind("127.0.0.1:0");
    let proxy = TcpListener::bind("127.0.0.1:0");
    let hung = hung.unwrap();
    let proxy = proxy.unwrap();
    let address = |listener: &TcpListener| -> Address {
        format!("tcp://{SYSTEM}@{}", listener.local_addr().unwrap()).parse().unwrap()
    };
    let hung_address = address(&hung);
    let proxy_address = address(&proxy);
    // Simulate a proxy whose backend node is gone: the proxy closes every connection.
    std::thread::spawn(move || {
        for connection in proxy.incoming().take(100) {
            drop(connection);
        }
    });
    let node = Net::Tcp.builder().seeds([hung_address.clone()]).start().await.unwrap();
    for (address, expected) in [(&hung_address, "its process is paused"), (&proxy_address, "")] {
        let target = node.resolve(format!("{address}/user/x")).unwrap();
        let result =
            within("the ask to fail", target.ask_if_up::<_, Doubled>(&Double(4), LONG)).await;
        let Err(AskError::Unreached { why: reason }) = result else { panic!("{result:?}") };
        assert!(
            reason.contains(expected) && association(&node, address).last_failure.is_some(),
            "{reason}"
        );
    }
    let problem = not_joined(&node).await;
    assert_eq!(problem.cause, Some(Code::LinkTimeout), "{problem}");
    assert!(problem.message.contains(hung_address.as_str()), "{problem}");
}
