//! Tests of distributed tracing: a message that crosses three nodes forms a single trace in an
//! ordinary OpenTelemetry collector.

use std::time::Duration;

use opentelemetry::trace::{
    SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TracerProvider,
};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tellwire::node::{Context, Delivery};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, RemoteRef};
use tokio::sync::mpsc;
use tracing::Instrument;
use tracing::subscriber::DefaultGuard;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;

use super::{AddItem, Added};
use crate::common::log::set_thread_subscriber;
use crate::common::until;

/// An in-memory collector of finished spans, with the guard of the current thread's tracing layer.
struct Collector {
    spans: InMemorySpanExporter,
    provider: SdkTracerProvider,
    _layer: DefaultGuard,
}

impl Collector {
    fn start() -> Self {
        let spans = InMemorySpanExporter::default();
        let provider = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build();
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
        let layers = tracing_subscriber::registry().with(layer);
        Self { spans, provider, _layer: set_thread_subscriber(layers) }
    }

    /// Returns the span names from the root of the trace to `last`. Each span is the parent of the
    /// next.
    fn span_chain(&self, last: &str) -> Vec<String> {
        self.provider.force_flush().unwrap();
        let spans = self.spans.get_finished_spans().unwrap();
        let name = |span: &SpanData| match span
            .attributes
            .iter()
            .find(|attribute| attribute.key.as_str() == "path")
        {
            Some(path) => format!("{} {}", span.name, path.value),
            None => span.name.to_string(),
        };
        let mut chain = Vec::new();
        let mut next = spans.iter().find(|span| name(span).ends_with(last));
        while let Some(span) = next {
            chain.insert(0, name(span));
            let trace = span.span_context.trace_id();
            next = spans.iter().find(|parent| parent.span_context.span_id() == span.parent_span_id);
            assert!(next.is_none_or(|parent| parent.span_context.trace_id() == trace), "{chain:?}");
            assert!(next.is_some() || span.parent_span_id == SpanId::INVALID, "{chain:?}");
        }
        chain
    }
}

async fn three_nodes() -> [Node; 3] {
    let network = InProcessNetwork::new();
    let mut nodes = Vec::new();
    for name in ["till", "shop", "stock"] {
        let builder = Node::builder("Shop").transport(network.clone());
        nodes.push(builder.listen(format!("mem://{name}:1")).start().await.unwrap());
    }
    nodes.try_into().unwrap()
}

const ITEM: AddItem = AddItem { sku: String::new(), count: 3 };
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn ask_through_three_nodes_forms_one_trace() {
    let collector = Collector::start();
    let [till, shop, stock] = three_nodes().await;
    let handler =
        async |item: AddItem, cx: &mut Context| cx.reply(&Added { lines: item.count as usize });
    stock.spawn("/user/stock", handler).unwrap();
    let shelf = shop.resolve(stock.path("/user/stock")).unwrap();
    let forward = async |shelf: &mut RemoteRef, item: AddItem, cx: &mut Context| {
        let added: Added = shelf.ask(&item, TIMEOUT).await.unwrap();
        cx.reply(&added)
    };
    shop.spawn_with("/user/cart", shelf, forward).unwrap();

    let cart = till.resolve(shop.path("/user/cart")).unwrap();
    let sold = async { cart.ask::<_, Added>(&ITEM, TIMEOUT).await.unwrap() };
    assert_eq!(sold.instrument(tracing::info_span!("sale")).await.lines, 3);
    let untraced: Added = cart.ask(&ITEM, TIMEOUT).await.unwrap();
    assert_eq!(untraced.lines, 3);

    let chain =
        ["sale", "receive mem://Shop@shop:1/user/cart", "receive mem://Shop@stock:1/user/stock"];
    until("the trace to end", || collector.span_chain("/user/stock") == chain).await;
    // The ask outside of any span did not start a trace.
    assert_eq!(collector.spans.get_finished_spans().unwrap().len(), chain.len());
}

#[tokio::test]
async fn foreign_trace_state_is_propagated() {
    let collector = Collector::start();
    let [till, shop, stock] = three_nodes().await;
    let (mailbox, mut inbox) = mpsc::channel::<Delivery<AddItem>>(1);
    let shelf = shop.resolve(stock.register::<AddItem, _>("/user/shelf", mailbox).unwrap());
    let forward = async |shelf: &mut RemoteRef, item: AddItem, _: &mut Context| {
        shelf.tell(&item).unwrap();
    };
    shop.spawn_with("/user/cart", shelf.unwrap(), forward).unwrap();

    let state = "shop=web-1,congo=t61rcWkgMzE";
    let trace = TraceId::from(7_u128);
    let flags = TraceFlags::SAMPLED;
    let browser = SpanContext::new(trace, SpanId::from(8_u64), flags, true, state.parse().unwrap());
    let sale = tracing::info_span!("sale");
    let from_browser = opentelemetry::Context::new().with_remote_span_context(browser);
    sale.set_parent(from_browser).unwrap();
    let cart = till.resolve(shop.path("/user/cart")).unwrap();
    sale.in_scope(|| cart.tell(&ITEM).unwrap());
    let envelope = inbox.recv().await.unwrap().envelope;
    assert_eq!(envelope.trace_parent().unwrap().state(), state);
    drop((sale, collector));
}

#[tokio::test]
async fn tell_propagates_trace_to_registered_mailbox() {
    let collector = Collector::start();
    let [till, _, stock] = three_nodes().await;
    let (mailbox, mut inbox) = mpsc::channel::<Delivery<AddItem>>(1);
    stock.register::<AddItem, _>("/user/shelf", mailbox).unwrap();

    let shelf = till.resolve(stock.path("/user/shelf")).unwrap();
    tracing::info_span!("order").in_scope(|| shelf.tell(&ITEM).unwrap());
    let envelope = inbox.recv().await.unwrap().envelope;
    let parent = envelope.trace_parent().unwrap();
    let span = tracing::info_span!("put");
    parent.make_parent_of(&span);
    drop(span);

    assert_eq!(collector.span_chain("put"), ["order", "put"]);
    let order = &collector.spans.get_finished_spans().unwrap()[0].span_context;
    let header = format!("00-{}-{}-01", order.trace_id(), order.span_id());
    assert_eq!(parent.to_string(), header);

    shelf.tell(&ITEM).unwrap();
    assert!(inbox.recv().await.unwrap().envelope.trace_parent().is_none());
}

#[tokio::test]
async fn failed_handler_sets_span_status_to_error() {
    let collector = Collector::start();
    let [till, _, stock] = three_nodes().await;
    stock
        .spawn("/user/sold-out", async |_: AddItem, cx: &mut Context| cx.fail("there is no more"))
        .unwrap();
    let panics =
        async |item: AddItem, _: &mut Context| assert_eq!(item.count, 0, "intentional panic");
    stock.spawn("/user/broken", panics).unwrap();
    for path in ["/user/sold-out", "/user/broken"] {
        let actor = till.resolve(stock.path(path)).unwrap();
        let asking = async { actor.ask::<_, Added>(&ITEM, TIMEOUT).await };
        asking.instrument(tracing::info_span!("sale")).await.unwrap_err();
        let receive = format!("receive mem://Shop@stock:1{path}");
        until("the trace to end", || collector.span_chain(path) == ["sale", &receive]).await;
    }
    let spans = collector.spans.get_finished_spans().unwrap();
    let failed = spans.iter().filter(|span| span.status == Status::error(""));
    assert_eq!(failed.count(), 2, "{spans:?}");
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test]
async fn post_continues_the_trace_of_its_sender() {
    let collector = Collector::start();
    let [node, ..] = three_nodes().await;
    node.cluster().join([node.address()]).await.unwrap();
    let store = tellwire::journal::Store::in_memory();
    let pay = async |_: &mut u64, cents: u64, cx: &mut Context| {
        cx.post(&cx.resolve_entity("ledger", "ada"), &cents)
    };
    node.entities_with("order", 0, pay).persist_in(&store).start().unwrap();
    let enter = async |_: &mut u64, _: u64, _: &mut Context| {};
    node.entities_with("ledger", 0, enter).persist_in(&store).start().unwrap();
    let order = node.entity("order", "1");
    // The kind has no host yet, so the tell is buffered.
    assert_eq!(order.location(), None);
    tracing::info_span!("checkout").in_scope(|| order.tell(&5_u64)).unwrap();
    until("the post", || collector.span_chain("/entity/ledger").len() == 3).await;
    assert_eq!(collector.span_chain("/entity/ledger")[0], "checkout");
}

#[cfg(feature = "entities")]
#[tokio::test]
async fn trace_continues_where_a_host_forwards_to_the_owner() {
    let collector = Collector::start();
    let network = InProcessNetwork::new();
    let node = || Node::builder("Shop").transport(network.clone());
    let member = |address| node().listen(address).seeds(["mem://owner:1"]).start();
    let owner = member("mem://owner:1").await.unwrap();
    let gateway = member("mem://gateway:1").await.unwrap();
    let count = async |_: &mut u64, number: u64, cx: &mut Context| {
        tracing::info_span!("count", path = number).in_scope(|| drop(cx.reply(&number)));
    };
    for host in [&owner, &gateway] {
        host.entities_with("stock", 0, count).in_memory().start().unwrap();
    }
    let owner_of = |key: &String| gateway.entity("stock", key).location();
    let keys = || (0..100).map(|number| number.to_string());
    let owns_a_key = |node: &Node| keys().any(|key| owner_of(&key) == Some(node.address()));
    until("the shards to be balanced", || owns_a_key(&owner) && owns_a_key(&gateway)).await;
    let key = keys().rfind(|key| owner_of(key) == Some(owner.address())).unwrap();

    let client = node().client().start().await.unwrap();
    let stock = client.entity("stock", &key).via(&gateway.address());
    let asking = stock.ask::<u64, u64>(&1, TIMEOUT).instrument(tracing::info_span!("ask"));
    assert_eq!(asking.await, Ok(1));
    tracing::info_span!("tell").in_scope(|| stock.tell(&2_u64)).unwrap();
    for (first, last) in [("ask", "count 1"), ("tell", "count 2")] {
        until("the handler", || !collector.span_chain(last).is_empty()).await;
        until("the trace to end", || collector.span_chain(last)[0] == first).await;
    }
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test]
async fn buffered_and_deferred_tells_keep_the_scope_of_their_sender() {
    let [node, ..] = three_nodes().await;
    node.cluster().join([node.address()]).await.unwrap();
    let (mailbox, mut inbox) = mpsc::channel::<Delivery<u64>>(1);
    node.register::<u64, _>("/user/shelf", mailbox).unwrap();
    // Like the handlers of another language, this handler has no `tracing` span.
    let pay = async |_: &mut u64, cents: u64, cx: &mut Context| {
        let shelf = cx.resolve("/user/shelf").unwrap();
        let parent = *cx.trace_parent().unwrap();
        parent.in_scope(|| cx.tell(&shelf, &cents))
    };
    let store = tellwire::journal::Store::in_memory();
    node.entities_with("order", 0, pay).persist_in(&store).start().unwrap();
    let order = node.entity("order", "1");
    assert_eq!(order.location(), None);
    let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let parent = tellwire::node::TraceParent::parse(header, "").unwrap();
    parent.in_scope(|| order.tell(&5_u64)).unwrap();
    let delivery = tokio::time::timeout(TIMEOUT, inbox.recv()).await.unwrap().unwrap();
    assert_eq!(delivery.envelope.trace_parent(), Some(&parent));
}
